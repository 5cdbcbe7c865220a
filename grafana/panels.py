"""Every panel: what is asked, how it looks, and one sentence that says what it shows."""

from typing import Final

from grafana import queries as q
from grafana.panel_types import (
    BAD,
    GOOD,
    HEALTH_NAMES,
    NODE_NAMES,
    UP_NAMES,
    WARN,
    Panel,
    Steps,
    alerts,
    events,
    heat,
    lanes,
    lines,
    nodes,
    number,
    parts,
)
from paxos_twisted.common.limits import LIMITS
from paxos_twisted.statemachine.application import Number
from prometheus.thresholds import (
    DISK_FREE_BYTES,
    FAILOVER_CRASH_S,
    FAILOVER_POWER_CUT_S,
    FSYNC_S,
    LAG_SLOTS,
    LATENCY_S,
    LEADER_CHANGES_SPARE,
    REACTOR_S,
    SCRAPE_TIMEOUT_S,
)

AGO: Final = "dateTimeFromNow"


def up_to(limit: float, colour: str = BAD) -> Steps:
    """Good below the limit."""
    return ((None, GOOD), (limit, colour))


NONE: Final = up_to(1)
"""Good if 0."""

GAP: Final[Steps] = ((None, GOOD), (FAILOVER_CRASH_S, WARN), (FAILOVER_POWER_CUT_S, BAD))
"""What a failover may take after the death of a process, and of a machine."""

# Now

HEALTH = number(
    "Health",
    "HEALTHY: all nodes are up; DEGRADED: clients are served but a node is missing; DOWN: no leader or no quorum.",
    q.HEALTH_NOW,
    names=HEALTH_NAMES,
)
HEALTH_SINCE = number("State since", "When the cluster got into this state of health.", q.HEALTH_SINCE_NOW, unit=AGO)
LEADER = number("Leader", "The node that leads, by its own word.", q.LEADER_NOW, names=NODE_NAMES)
LEADER_SINCE = number(
    "Leads since", "When this node took the lead, or when the last leader was lost.", q.LEADER_SINCE_NOW, unit=AGO
)
NODES_MISSING = number(
    "Nodes down", "Members of the cluster that are down or cut off.", q.NODES_MISSING, steps=up_to(1, WARN)
)
ALERTS = number("Alerts", "How many alerts fire; the table below names them.", q.ALERTS_FIRING, steps=NONE)
HEALTH_OVER_TIME = lanes(
    "Health over time",
    "When the cluster was healthy, degraded or down.",
    q.HEALTH_OVER_TIME,
    names=HEALTH_NAMES,
)
FOLLOWED = lanes(
    "Whom each node follows",
    "One lane a node, the colour is its leader: lanes of one colour agree, and a failover is where all change.",
    q.FOLLOWED,
    names=NODE_NAMES,
)
ALERTS_FIRING = alerts("Alerts that fire", "Each has a section in the runbooks that says what to do.", q.ALERTS_SINCE)

# Clients

REPLIES = lines(
    "Replies by outcome",
    "Requests per second by how they ended (rejected: the bank said no); a gap is a time without replies.",
    q.REQUESTS_BY_OUTCOME,
    unit="reqps",
    stacked=True,
)
LATENCY = lines(
    "Time to answer",
    "From a request's arrival to its answer, at the node that answered; above the line the alert fires.",
    *q.LATENCY,
    unit="s",
    steps=up_to(LATENCY_S),
)
LATENCY_CELLS = heat(
    "Time to answer, all of it",
    "How many requests took how long; a failover is a cell high up.",
    q.LATENCY_BUCKETS,
    unit="s",
)
LATENCY_BY_OP = lines(
    "Time to answer by operation",
    "The time within which 99 of 100 requests of each operation were answered.",
    q.LATENCY_BY_OP,
    unit="s",
    steps=up_to(LATENCY_S),
)
WAITING = lines(
    "Commands that wait",
    "Commands that wait at a node or are proposed and not decided; beyond the line clients are not read.",
    q.PROPOSALS_OPEN,
    unit="short",
    steps=up_to(LIMITS.proposals // 2, WARN),
)
ANSWERS_NOW = number(
    "Answers",
    "Requests per second that were answered; a refusal by the bank is an answer.",
    q.ANSWERED_NOW,
    unit="reqps",
)
ANSWERED_SHARE = number(
    "Answered",
    "Share of the requests of five minutes that were answered where they arrived.",
    q.ANSWERED_SHARE,
    unit="percentunit",
    steps=((None, BAD), (0.95, WARN), (0.99, GOOD)),
)
LATENCY_NOW = number(
    "p99 latency",
    "The time within which 99 of 100 requests of the last minute were answered.",
    q.LATENCY_P99_NOW,
    unit="s",
    steps=up_to(LATENCY_S),
)
BENCH_RTT = lines(
    "Round trips of a bench",
    "From a request to its answer as clients see it, retries included; a bench shows it with --metrics-port.",
    *q.BENCH_RTT,
    unit="s",
    steps=up_to(LATENCY_S),
    idle="no bench runs",
)
BENCH_OUTCOMES = lines(
    "What a bench got",
    "Requests of a bench per second, by how they ended.",
    q.BENCH_OUTCOMES,
    unit="reqps",
    stacked=True,
    idle="no bench runs",
)
BENCH_WAITING = lines(
    "Waits of clients",
    "How long the client of a bench has waited that waits longest, and the longest wait so far.",
    *q.BENCH_WAITING,
    unit="s",
    steps=GAP,
    idle="no bench runs",
)
BENCH_LONGEST = number(
    "Longest wait of a client",
    "The longest time without an answer that a client of the bench has seen so far.",
    q.BENCH_LONGEST,
    unit="s",
    steps=GAP,
)
BENCH_RECONNECTS = lines(
    "Why clients left a node",
    "Times that clients of a bench left a node or did not reach it, by cause.",
    q.BENCH_RECONNECTS,
    unit="short",
    bars=True,
    idle="no bench runs",
)
BY_OP = lines(
    "Requests by operation", "Requests per second by what was asked.", q.REQUESTS_BY_OP, unit="reqps", stacked=True
)
BY_NODE = lines(
    "Requests at each node",
    "Requests per second that reached each node; all belong at the leader, and move when it changes.",
    q.REQUESTS_BY_NODE,
    unit="reqps",
)
REDIRECTS = lines(
    "Sent to the leader",
    "Clients per second that came to another node and were sent to the leader.",
    q.REDIRECTS,
    unit="ops",
)
UNSERVED = lines(
    "Requests without an answer",
    "Requests per second that a node did not answer but sent elsewhere, or back.",
    q.REQUESTS_UNSERVED,
    unit="reqps",
    bars=True,
)
CONNECTIONS = lines("Connections", "Open connections of clients.", q.CONNECTIONS, unit="short")
SESSIONS = lines(
    "Sessions", "Client sessions in the replicated state; silent ones go in the end.", q.SESSIONS, unit="short"
)

# The log

APPLIED = lines(
    "Slots applied",
    "Slots per second that each node applied; the lines of healthy nodes lie on each other.",
    q.APPLIED,
    unit="ops",
    wide=True,
)
BEHIND = lines(
    "Slots behind",
    "How far each node is behind the furthest one; nodes are scraped at different moments, which adds a little.",
    q.BEHIND,
    unit="short",
    steps=up_to(LAG_SLOTS, WARN),
    wide=True,
)
KEPT = lines(
    "Slots kept in the log",
    "Applied slots that the log still holds for followers that lag a little.",
    q.LOG_KEPT,
    unit="short",
)

COMMIT = lines(
    "Commits",
    "From a command's arrival at a node to its decision: 99 of 100 take less.",
    q.COMMIT,
    unit="s",
    steps=up_to(LATENCY_S),
)
APPLY = lines(
    "Applying",
    "The time within which 99 of 100 runs of commands were applied.",
    q.APPLY,
    unit="s",
    steps=up_to(LATENCY_S),
)
BUFFERED = lines(
    "Decided above a hole",
    "Slots that are decided and wait for one below them; some come and go when messages are lost.",
    q.BUFFERED,
    unit="short",
)
MISMATCHES = number(
    "States that differ", "Times that a peer had another state after the same slot; never.", q.MISMATCHES, steps=NONE
)

# Failover

TAKEN_OVER = number("Last take-over", "When a node last began phase 1.", q.TAKEN_OVER, unit=AGO)
TOOK = number(
    "It took",
    "All phases at the node that leads now, without the time that clients needed to find it.",
    q.PHASES_TOTAL,
    unit="s",
    steps=GAP,
)
PHASES = parts(
    "Its anatomy",
    "Each phase at the present leader, and the two that only clients see, by a bench; 0 is a phase that did not occur.",
    *q.PHASES_NOW,
    unit="s",
    steps=GAP,
)
CHANGES_NOW = number(
    "Changes in 10 min",
    "Changes of leader as the node saw them that saw most; a rolling restart causes at most one a node.",
    q.CHANGES_NOW,
    steps=up_to(3 + LEADER_CHANGES_SPARE + 1, WARN),
)
EVENTS = events(
    "What happened",
    "The last time that each node began a phase of a failover, newest first.",
    q.EVENTS,
    {
        "detect": "misses its leader",
        "elect": "suspects it, and looks for the next",
        "phase1": "runs for leader, and asks for promises",
        "fill": "has a majority, and decides what was open",
        "first_commit": "leads, and decides the first new command",
    },
)
CAUSES = lines(
    "Changes of leader",
    "Times that nodes began to follow another leader, by what made them do so.",
    q.CHANGES_BY_CAUSE,
    unit="short",
    bars=True,
)
PHASES_OVER_TIME = lines(
    "Phases of the leader",
    "How long the node that leads needed for each phase when it took over.",
    *q.PHASES_OVER_TIME,
    unit="s",
    stacked=True,
    steady=True,
    steps=GAP,
)

# Links

LINKS = lanes(
    "Links",
    "Whether each node has a link to each other node; a crash cuts all links of one node.",
    q.LINKS,
    names=UP_NAMES,
)
PEER_RTT = lines(
    "Round trips between nodes",
    "The time within which 99 of 100 round trips of each link were made, as TCP measures them.",
    q.PEER_RTT,
    unit="s",
)
TRAFFIC = lines(
    "Traffic", "Bytes per second that each node sent to the others and received from them.", q.BYTES, unit="binBps"
)
DROPPED = lines("Messages dropped", "Messages per second that were not sent on, by reason.", q.DROPPED, unit="ops")
MESSAGES = lines(
    "Messages sent",
    "Messages per second between nodes by type, over the chosen nodes.",
    q.MESSAGES,
    unit="ops",
    stacked=True,
)
REJECTED = lines(
    "Connections rejected",
    "Connections of clients and nodes per second closed because of what came over them, or because it did not come.",
    q.REJECTED,
    unit="ops",
)

# Inside a node

NODES = nodes("Nodes", "Where each node stands now; a node that does not answer has empty cells.")
WAL_ERRORS = number("Failed writes", "Writes to the log that failed; each stops its node.", q.WAL_ERRORS, steps=NONE)
REACTOR = lines(
    "Reactor lag",
    "How late the reactor calls what was due, 99 of 100 times in a minute; above the line the alert fires.",
    q.REACTOR,
    unit="s",
    steps=up_to(REACTOR_S, WARN),
)
REACTOR_CELLS = heat(
    "Reactor lag, all of it",
    "How often the reactor was how late; a single long stall is a lonely cell high up.",
    q.REACTOR_BUCKETS,
    unit="s",
)
HEARTBEATS = lines(
    "Late heartbeats",
    "How late heartbeats left; as late as the detector's delay, and the others suspect this node.",
    q.HEARTBEATS,
    unit="s",
    steps=up_to(REACTOR_S, WARN),
)
SNAPSHOTS = lines(
    "Time for a snapshot",
    "From the beginning of a snapshot until it is durable, mean of five minutes.",
    q.SNAPSHOTS,
    unit="s",
)
CPU = lines(
    "CPU",
    "Share of one core that each node uses; one thread does most of the work, so 100 % is full.",
    q.CPU,
    unit="percentunit",
    steps=up_to(1, WARN),
)
FSYNC = lines(
    "Durable commits",
    "How long a group of writes took until it was on disk, 99 of 100 in a minute; above the line the alert fires.",
    q.FSYNC,
    unit="s",
    steps=up_to(FSYNC_S, WARN),
)
COMMITS = lines("Commits per second", "Durable commits, each of all writes that had gathered.", q.COMMITS, unit="ops")
WRITE_QUEUE = lines(
    "Waiting for the disk",
    "Bytes of records that wait for the disk; from half of the line on the node takes no more commands.",
    q.WRITE_QUEUE,
    unit="bytes",
    steps=up_to(LIMITS.writes_queued_bytes),
)
WAL_SIZE = lines("Size of the log", "Bytes of the log and its snapshots on disk.", q.WAL_SIZE, unit="bytes")
SINCE_SNAPSHOT = lines(
    "Slots since the snapshot",
    "Slots applied since the newest durable snapshot; a restart applies them again.",
    q.SINCE_SNAPSHOT,
    unit="short",
)
DISK_FREE = lines(
    "Space left",
    "Free bytes where the data directory is; below the line the alert fires.",
    q.DISK_FREE,
    unit="bytes",
    steps=((None, BAD), (DISK_FREE_BYTES, GOOD)),
)
MEMORY = lines("Memory", "Bytes of each process in memory.", q.MEMORY, unit="bytes")
GARBAGE = lines(
    "Garbage collections",
    "Runs of Python's garbage collector per second; the hot path should cause hardly any.",
    q.GARBAGE,
    unit="ops",
)
FILES = lines("Open files", "File descriptors in use: connections and the log.", q.FILES, unit="short")

# Engines side by side

SIDE_ANSWERS = lines(
    "Answers", "Answered requests per second of each cluster, by the engine that it runs.", q.SIDE_ANSWERS, unit="reqps"
)
SIDE_HALF = lines(
    "Half of all answers within", "The median time from a request's arrival to its answer.", q.SIDE_HALF, unit="s"
)
SIDE_P99 = lines(
    "99 of 100 answers within",
    "The time within which 99 of 100 requests were answered, at the node that answered.",
    q.SIDE_P99,
    unit="s",
    steps=up_to(LATENCY_S),
)
SIDE_COMMIT = lines(
    "99 of 100 commits within", "From a command's arrival at a node to its decision.", q.SIDE_COMMIT, unit="s"
)
SIDE_MESSAGES = lines(
    "Messages per answer",
    "Messages between nodes for each answered request, heartbeats too.",
    q.SIDE_MESSAGES,
    unit="short",
)
SIDE_BYTES = lines(
    "Bytes per answer", "Bytes that nodes sent to each other for each answered request.", q.SIDE_BYTES, unit="bytes"
)
SIDE_CPU = lines(
    "CPU per answer", "Processor time of all nodes together for each answered request.", q.SIDE_CPU, unit="s"
)
SIDE_FSYNCS = lines(
    "Durable commits per answer",
    "Groups of writes that all nodes together brought to disk for each answered request; below 1 they share.",
    q.SIDE_FSYNCS,
    unit="short",
)
SIDE_BUSIEST = lines(
    "Share of the busiest node",
    "Requests that arrived at the node that got most; near 1 with a leader, near 1/n without.",
    q.SIDE_BUSIEST,
    unit="percentunit",
)
EPAXOS_COMMITS = lines(
    "Commits by path", "Instances decided per second on the fast and slow path, and by recoveries.", q.EPAXOS_COMMITS,
    unit="ops", stacked=True,
)  # fmt: skip
EPAXOS_FAST = lines(
    "Share of the fast path",
    "Instances that took one round trip; conflicts and lost replicas take it away.",
    q.EPAXOS_FAST,
    unit="percentunit",
)
EPAXOS_BATCHES = lines(
    "Commands per instance",
    "Commands that were ordered together; more under load, and the messages are shared.",
    q.EPAXOS_BATCHES,
    unit="short",
)
EPAXOS_GRAPH = lines(
    "Instances known", "Instances that wait and that are kept, at the node that has most.", q.EPAXOS_GRAPH, unit="short"
)
EPAXOS_COMPONENTS = lines(
    "Size of components",
    "Instances that depend on each other in a circle and are executed as one, 99 of 100.",
    q.EPAXOS_COMPONENTS,
    unit="short",
)
EPAXOS_LAG = lines(
    "From commit to execution",
    "How long own instances waited for what they depend on, 99 of 100.",
    q.EPAXOS_LAG,
    unit="s",
)
EPAXOS_TROUBLE = lines(
    "Recoveries and repetitions",
    "Recoveries, commands proposed again, and chosen replicas that were silent, per second.",
    *q.EPAXOS_TROUBLE,
    unit="ops",
)
VIEW_EPOCH = lines(
    "View", "The newest view that each node knows; each change is a new one.", q.VIEW_EPOCH, unit="none", steady=True
)
VIEW_BACKUPS = lines(
    "Backups",
    "Nodes that have everything that is committed, besides the primary.",
    q.VIEW_BACKUPS,
    unit="short",
    steady=True,
)
BACKUP_LAG = lines(
    "Backups behind",
    "Slots that the primary has given out and a backup has not acknowledged.",
    q.BACKUP_LAG,
    unit="short",
)

# Applications


def of_number(application: str, told: Number) -> Panel:
    """A metric that an application has of its own."""
    title = told.name.removeprefix(f"{application}_").removesuffix("_total").removesuffix("_timestamp_seconds")
    title, query = title.replace("_", " ").capitalize(), q.of_number(told)
    if query.now:
        return number(title, told.meaning, query, unit=AGO)
    is_counter = told.name.endswith("_total")
    return lines(title, told.meaning, query, unit="ops" if is_counter else "short", steady=not is_counter)


FOLLOWERS = lines("Followers", "Rooms or auctions that clients follow at each node.", q.FOLLOWERS, unit="short")
FEED_EVENTS = lines(
    "Events to followers", "Events per second that each node sent to followers.", q.FEED_EVENTS, unit="ops"
)

# Scrapes

SCRAPES = lanes(
    "Scrapes",
    "Whether each node answered Prometheus; while it did not, its other numbers are missing.",
    q.UP,
    names=UP_NAMES,
)
SCRAPE_TIME = lines(
    "Time to scrape",
    "How long a node took to show its metrics; at the line the scrape is given up.",
    q.SCRAPE_S,
    unit="s",
    steps=up_to(SCRAPE_TIMEOUT_S),
)
