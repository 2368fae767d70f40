from troupe_k2v import Bucket, Lock, Op, Queue, RateLimit

kv = Bucket.from_env()


# A session with sliding expiry
def log_in(token, user, idle):
    kv["sessions"].set(token, user, expires_in=idle)


def user_of(token, idle):
    return kv["sessions"].transact([Op.touch(token, expires_in=idle, get=True)])[0].before.text()


# A job queue: if a job fails or its worker dies, the job is delivered again when its lease expires
def submit(text):
    Queue(kv["jobs"]).put(text)


def work(succeeds, lease):
    for job in Queue(kv["jobs"], lease=lease):
        if succeeds(job.text()):
            job.ack()


# A rate limit
def allow(user, limit, window):
    return RateLimit(kv["hits"], limit, window).hit(user).allowed


# Leader election: the leader raises an error if it loses the lock
def lead(step, term):
    with Lock(kv["locks"], "leader", lease=term).hold() as lease:
        while lease.is_held:
            step()


# A live feed: yields the existing posts and then the new posts, each with a sortable id
def post(text):
    kv["feed"].set(f"{kv['counters'].incr('feed'):020}", text)


def follow():
    for change in kv["feed"].watch():
        if change.kind == "item":
            yield change.item.sort_key, change.item.text()
