// The help panel, which explains the diagrams.
import { signal } from "@preact/signals";
import type { RecordingData } from "./recording";
import { isIntroduced } from "./terms";

export const isHelpOpen = signal(false);

export function toggleHelp(): void {
  isHelpOpen.value = !isHelpOpen.value;
  requestAnimationFrame(() => document.querySelector(".help")?.scrollIntoView({ block: "nearest" })); // On narrow screens the panel is below the fold.
}

const CLIENTS = [
  "Small squares",
  "Clients. A filled square is idle, a hollow one is waiting for a reply, and a red one has waited longer than usual.",
] as const;
const RINGS = [
  "Rings",
  "In a simulation, the ring around a node is its failure detector's timer for the node that has been silent for longest. Each heartbeat restarts it. When the ring closes, that node is suspected.",
] as const;
const LINES = [
  "Lines between the nodes",
  "Messages, with time running to the right. Click a message to see its causes and effects. Dropped messages are red.",
] as const;
const KEYS = [
  "Keys",
  "Space plays and pauses; Shift+Space plays backward. Left and Right step by one millisecond (more on the timeline), or by one event with Shift. With a message selected, Up and Down move to its cause and effect, and Escape clears the selection.",
] as const;

const MULTI_PAXOS_HELP = [
  [
    "Circles",
    "Each circle is a node. The filled circle is the leader; the others are followers. Click a node to inspect its variables as proposer, acceptor and learner.",
  ],
  [
    "Quorums",
    "The panel below the messages fills a circle for each promise or vote. It lists the last vote (vrnd and vval) in each promise, and the value that the leader must therefore propose.",
  ],
  RINGS,
  CLIENTS,
  LINES,
  [
    "Prepare and Promise",
    "Phase 1. A proposer sends Prepare for a new round. Each acceptor promises to reject lower rounds and reports its earlier votes.",
  ],
  [
    "Accept and Learn",
    "Phase 2. The leader proposes a command in an Accept. Each acceptor persists its vote and replies with a Learn.",
  ],
  [
    "Rows of boxes",
    "The log of each node. Each box is a slot with one command. A slot is decided once a quorum (a majority) has voted for the same value in one round.",
  ],
  [
    "Rounds",
    "Each attempt to become leader uses a new, higher round number, also called a ballot. A higher round preempts lower ones.",
  ],
  KEYS,
] as const;
const PRIMARY_BACKUP_HELP = [
  [
    "Circles",
    "Each circle is a replica. The filled circle is the primary; the others are backups. Click a node to inspect its view and log.",
  ],
  RINGS,
  CLIENTS,
  LINES,
  [
    "Update and Ack",
    "The primary sends each command to its backups, and replies to the client once they have all persisted and acknowledged it.",
  ],
  ["Rows of boxes", "The replicated log, with one command per slot."],
  [
    "Rounds",
    "Here a round is a view number. Each new primary starts a higher view, which supersedes the earlier ones.",
  ],
  KEYS,
] as const;
const EPAXOS_HELP = [
  ["Circles", "Each circle is a replica. There is no distinguished leader: every filled circle serves clients."],
  RINGS,
  CLIENTS,
  LINES,
  [
    "PreAccept, Accept, Commit",
    "The replica that receives a command becomes its command leader and collects its dependencies with PreAccept. If a fast quorum agrees, it commits on the fast path. Otherwise it takes the slow path, with an extra Accept round trip.",
  ],
  [
    "Instances",
    "Each command leader has a row of instances, named replica.slot. Replicas count from 0, except in lessons, where they have the numbers of their nodes. Click one to see its messages and why it took the fast or slow path. Click a node to see only what it knows. A recording exported from a real cluster shows only how many commands each replica has applied.",
  ],
  [
    "deps and seq",
    "Two commands interfere if their order matters, such as two writes to one key. deps lists the latest dependency in each row, which implies the earlier ones. Dependencies execute first, and seq orders the instances of a cycle (a strongly connected component).",
  ],
  KEYS,
] as const;

export function Help({ data }: { data: RecordingData }) {
  const entries = data.leaderless
    ? EPAXOS_HELP
    : data.engine === "primary-backup"
      ? PRIMARY_BACKUP_HELP
      : MULTI_PAXOS_HELP;
  return (
    <section class="help" aria-label="How to read the diagrams">
      <button class="close" onClick={toggleHelp}>
        Close
      </button>
      <h2>How to read the diagrams</h2>
      <dl>
        {entries.map(
          ([term, text]) =>
            isIntroduced(term) &&
            isIntroduced(text.split(". ")[0]!) && (
              <>
                <dt>{term}</dt>
                <dd>
                  {text
                    .split(/(?<=\.) /)
                    .filter(isIntroduced)
                    .join(" ")}
                </dd>
              </>
            ),
        )}
      </dl>
    </section>
  );
}
