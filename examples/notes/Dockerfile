# The build context is the root of the repository, because the build needs the JavaScript client.
ARG NODE_IMAGE=node
ARG CADDY_IMAGE=caddy

FROM ${NODE_IMAGE} AS packages
WORKDIR /app/examples/notes
COPY client/javascript /app/client/javascript
COPY examples/notes/package.json examples/notes/libraries.js ./
RUN npm install && npm run build

FROM ${CADDY_IMAGE} AS proxy
COPY --from=packages /app/examples/notes/dist /srv/dist

FROM packages AS backend
COPY examples/notes/*.js ./
# A new volume inherits the owner and the mode of the directory at which it is mounted.
RUN install -d -m 700 -o 10001 -g 10001 /run/notes
USER 10001:10001
