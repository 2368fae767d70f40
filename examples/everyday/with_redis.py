import os

from redis import Redis

r = Redis.from_url(os.environ["REDIS_URL"], decode_responses=True)


# A session with sliding expiry
def log_in(token, user, idle):
    r.set(f"session:{token}", user, ex=idle)


def user_of(token, idle):
    return r.getex(f"session:{token}", ex=idle)


# A job queue: if a job fails or its worker dies, the job is delivered again when its lease expires
def submit(text):
    r.xadd("jobs", {"text": text})


def work(succeeds, lease):
    r.pipeline().xgroup_create("jobs", "all", 0, mkstream=True).execute(raise_on_error=False)
    while True:
        late = r.xautoclaim("jobs", "all", "worker", lease * 1000, count=1)[1]
        for key, job in late or dict(r.xreadgroup("all", "worker", {"jobs": ">"}, 1, 1000)).get("jobs", []):
            if succeeds(job["text"]):
                r.pipeline().xack("jobs", "all", key).xdel("jobs", key).execute()


# A rate limit
def allow(user, limit, window):
    return r.pipeline().incr(f"hits:{user}").expire(f"hits:{user}", window, nx=True).execute()[0] <= limit


# Leader election: the leader raises an error if it loses the lock
def lead(step, term):
    with r.lock("leader", timeout=term) as lock:
        while lock.reacquire():
            step()


# A live feed: yields the existing posts and then the new posts, each with a sortable id
def post(text):
    r.xadd("feed", {"text": text})


def follow(last=0):
    while True:
        for last, entry in dict(r.xread({"feed": last}, block=1000)).get("feed", []):
            yield last, entry["text"]
