# The backend. Its context is the root of the repository, which has the client.
ARG NODE_IMAGE=node
FROM ${NODE_IMAGE}
WORKDIR /app
COPY examples/notes/package.json examples/notes/*.js ./
COPY examples/notes/public public
COPY client/javascript node_modules/troupe-k2v
# A new volume takes the owner and the mode of the folder that it covers.
RUN install -d -m 700 -o 10001 -g 10001 /run/notes
USER 10001:10001
