"""The dashboards: which panels tell their story, in which order. Widths are columns of the grid, heights its rows."""

from typing import Final

from grafana import panels as p
from grafana.layout import Page, more, section, shelf
from paxos_twisted.apps.registry import APPLICATIONS
from paxos_twisted.statemachine.application import Application

SCRAPE_HEALTH: Final = section("Can these numbers be believed?", shelf(6, (12, p.SCRAPES), (12, p.SCRAPE_TIME)))
"""The end of every page."""

OVERVIEW: Final = Page(
    uid="paxos-overview",
    title="Paxos: Overview",
    story="Is the cluster well, who leads it, and since when? Then what clients get, and where each node stands.",
    sections=(
        section(
            "Now",
            shelf(3, (6, p.HEALTH), (6, p.HEALTH_SINCE), (6, p.LEADER), (6, p.LEADER_SINCE)),
            shelf(3, (6, p.ANSWERS_NOW), (6, p.LATENCY_NOW), (6, p.NODES_MISSING), (6, p.ALERTS)),
            shelf(3, (24, p.HEALTH_OVER_TIME)),
            shelf(6, (12, p.FOLLOWED), (12, p.ALERTS_FIRING)),
        ),
        section("What clients get", shelf(8, (12, p.REPLIES), (12, p.LATENCY))),
        section("The nodes", shelf(6, (24, p.NODES)), shelf(8, (12, p.APPLIED), (12, p.BEHIND))),
        SCRAPE_HEALTH,
    ),
)

FAILOVER: Final = Page(
    uid="paxos-failover",
    title="Paxos: Failover",
    story="What happened when the leader was lost: how long each phase took, who followed whom, and what clients "
    "noticed. Purple marks are the exact times that nodes report, orange ones those of a bench's clients.",
    all_phases=True,
    client_phases=True,
    sections=(
        section(
            "The last failover",
            shelf(4, (6, p.LEADER), (6, p.TAKEN_OVER), (6, p.TOOK), (6, p.CHANGES_NOW)),
            shelf(8, (8, p.PHASES), (16, p.EVENTS)),
        ),
        section("Who led, and who was there", shelf(6, (12, p.FOLLOWED), (12, p.LINKS))),
        section("What clients noticed", shelf(8, (8, p.BENCH_WAITING), (8, p.BY_NODE), (8, p.UNSERVED))),
        more(
            "The election, and coming back",
            shelf(8, (8, p.CAUSES), (8, p.PHASES_OVER_TIME), (8, p.BEHIND)),
        ),
        SCRAPE_HEALTH,
    ),
)

NODE: Final = Page(
    uid="paxos-node",
    title="Paxos: Node internals",
    story="Where a node's time, memory and disk go. Choose one node above, or compare them.",
    sections=(
        section("The nodes", shelf(6, (24, p.NODES)), shelf(3, (12, p.WAL_ERRORS), (12, p.MISMATCHES))),
        section(
            "What is busy",
            shelf(8, (8, p.CPU), (8, p.REACTOR), (8, p.FSYNC)),
            shelf(8, (8, p.MEMORY), (8, p.WAITING), (8, p.DISK_FREE)),
        ),
        more("The way of a command", shelf(8, (8, p.COMMIT), (8, p.APPLY), (8, p.BUFFERED))),
        more("The event loop", shelf(8, (12, p.REACTOR_CELLS), (12, p.HEARTBEATS))),
        more(
            "The disk",
            shelf(8, (8, p.COMMITS), (8, p.WRITE_QUEUE), (8, p.WAL_SIZE)),
            shelf(8, (8, p.SINCE_SNAPSHOT), (8, p.SNAPSHOTS), (8, p.KEPT)),
        ),
        more(
            "Links to other nodes",
            shelf(8, (8, p.PEER_RTT), (8, p.TRAFFIC), (8, p.MESSAGES)),
            shelf(8, (12, p.DROPPED), (12, p.REJECTED)),
        ),
        more("Python", shelf(8, (12, p.GARBAGE), (12, p.FILES))),
        SCRAPE_HEALTH,
    ),
)

CLIENTS: Final = Page(
    uid="paxos-clients",
    title="Paxos: Clients and bench",
    story="What clients ask, what they get and how fast: as the nodes see it, and as the clients of a bench do that "
    "runs with --metrics-port. Orange marks are the phases of a failover that only clients see.",
    client_phases=True,
    sections=(
        section("Now", shelf(3, (6, p.ANSWERS_NOW), (6, p.ANSWERED_SHARE), (6, p.LATENCY_NOW), (6, p.BENCH_LONGEST))),
        section(
            "What a bench sees",
            shelf(8, (8, p.BENCH_RTT), (8, p.BENCH_WAITING), (8, p.BENCH_RECONNECTS)),
        ),
        section(
            "What they get",
            shelf(9, (8, p.REPLIES), (8, p.LATENCY), (8, p.BENCH_OUTCOMES)),
            shelf(9, (12, p.LATENCY_CELLS), (12, p.LATENCY_BY_OP)),
        ),
        section("What they ask, and whom", shelf(8, (8, p.BY_OP), (8, p.BY_NODE), (8, p.UNSERVED))),
        more(
            "Load on the nodes",
            shelf(8, (12, p.CONNECTIONS), (12, p.REDIRECTS)),
            shelf(8, (12, p.WAITING), (12, p.SESSIONS)),
        ),
        SCRAPE_HEALTH,
    ),
)

ENGINES: Final = Page(
    uid="paxos-engines",
    title="Paxos: Engines side by side",
    story="What clients get from each engine and what it costs, for all clusters that Prometheus knows: start two of "
    "them with different engines and the same load. Below, what only EPaxos and only primary-backup have.",
    sections=(
        section("What clients get", shelf(8, (8, p.SIDE_ANSWERS), (8, p.SIDE_HALF), (8, p.SIDE_P99))),
        section(
            "What it costs",
            shelf(8, (8, p.SIDE_CPU), (8, p.SIDE_MESSAGES), (8, p.SIDE_BYTES)),
            shelf(8, (8, p.SIDE_COMMIT), (8, p.SIDE_FSYNCS), (8, p.SIDE_BUSIEST)),
        ),
        more(
            "EPaxos: the chosen cluster",
            shelf(8, (8, p.EPAXOS_COMMITS), (8, p.EPAXOS_FAST), (8, p.EPAXOS_TROUBLE)),
            shelf(8, (6, p.EPAXOS_BATCHES), (6, p.EPAXOS_LAG), (6, p.EPAXOS_GRAPH), (6, p.EPAXOS_COMPONENTS)),
        ),
        more(
            "Primary-backup: the chosen cluster",
            shelf(8, (8, p.VIEW_EPOCH), (8, p.VIEW_BACKUPS), (8, p.BACKUP_LAG)),
        ),
        SCRAPE_HEALTH,
    ),
)


def of_application(application: Application) -> Page:
    """What an application tells of its state, beside its requests."""
    name = application.name
    told = [p.of_number(name, number) for number in application.numbers]
    shelves = [told[at : at + 3] for at in range(0, len(told), 3)]
    followers = section("Who follows", shelf(8, (8, p.FOLLOWERS), (8, p.FEED_EVENTS), (8, p.CONNECTIONS)))
    return Page(
        uid=f"paxos-{name}",
        title=f"Paxos: {name.capitalize()}",
        story="What is asked, what the state has become by it, and what a failover does to both.",
        sections=(
            section("Now", shelf(3, (8, p.HEALTH), (8, p.LEADER), (8, p.LATENCY_NOW))),
            section("What is asked", shelf(8, (12, p.BY_OP), (12, p.LATENCY_BY_OP))),
            *(
                [section("The state", *(shelf(8, *((24 // len(row), one) for one in row)) for row in shelves))]
                if told
                else []
            ),
            *([followers] if application.event_type is not None else []),
            section("Failovers", shelf(7, (12, p.FOLLOWED), (12, p.UNSERVED))),
            SCRAPE_HEALTH,
        ),
    )


APPLICATIONS_TOLD: Final = tuple(
    of_application(application)
    for application in (app.state_machine() for app in APPLICATIONS.values())
    if application.numbers
)

PAGES: Final = (OVERVIEW, FAILOVER, NODE, CLIENTS, ENGINES, *APPLICATIONS_TOLD)
