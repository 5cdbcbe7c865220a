// The index of safety rules and their counterexamples. See `paxos_twisted_lab.simulator.counterexamples.gallery`.
import "./gallery.css";
import { signal } from "@preact/signals";
import { Recording, curlQuotes, type RecordingData } from "./recording";
import { SERVER_UNREACHABLE, connect, link, route } from "./server";
import { showCounterexample } from "./state";
import type { View } from "./view";

export interface GalleryEntry {
  engine: string;
  name: string;
  rule: string;
  recording: RecordingData | null;
  description: string;
  is_core: boolean;
}

export const ENGINES: Record<string, string> = {
  multipaxos: "Multi-Paxos",
  epaxos: "EPaxos",
  "primary-backup": "primary-backup",
};

/** Return the URL of an entry's replay, or null if it has none. */
type LinkTo = (entry: GalleryEntry) => string | null;

const search = signal("");

const describeEntry = (entry: GalleryEntry) => entry.description || (entry.recording?.events.at(-1)!.text ?? "");
const describeMissingReplay = (name: string) => `No cluster run exposes this mutant. Run: paxossim mutants ${name}`;
const normalize = (text: string) => text.toLowerCase().replaceAll("majority", "quorum").replaceAll("ballot", "round");

function matchesSearch(entry: GalleryEntry): boolean {
  const text = normalize([entry.name, entry.rule, describeEntry(entry), entry.engine, ENGINES[entry.engine]].join(" "));
  return normalize(search.value)
    .split(/\s+/)
    .every((word) => text.includes(word));
}

function RuleGroup(props: { title: string; entries: GalleryEntry[]; isOpen: boolean; linkTo: LinkTo }) {
  if (!props.entries.length) return null;
  return (
    <details open={props.isOpen}>
      <summary>
        {props.title} <small>{props.entries.length}</small>
      </summary>
      <ul>
        {props.entries.map((entry) => {
          const url = props.linkTo(entry);
          return (
            <li key={entry.name}>
              <a href={url ?? undefined}>
                <b>{entry.rule}</b>
                <span>{url ? curlQuotes(describeEntry(entry)) : describeMissingReplay(entry.name)}</span>
                <small>{entry.name}</small>
              </a>
            </li>
          );
        })}
      </ul>
    </details>
  );
}

export function Gallery({ entries, linkTo }: { entries: GalleryEntry[]; linkTo: LinkTo }) {
  const matches = entries.filter(matchesSearch),
    isSearching = !!search.value.trim();
  return (
    <section class="gallery">
      <h1>
        Why is this rule needed?{" "}
        <span>Each replay runs the production code with one rule disabled, until an invariant is violated.</span>
      </h1>

      <p class="search">
        <input
          type="search"
          aria-label="Search the rules"
          placeholder="Search, e.g. quorum"
          value={search.value}
          onInput={(event) => (search.value = event.currentTarget.value)}
        />
        <small role="status">
          {isSearching && `${matches.length} of `}
          {entries.length} rules
        </small>
      </p>
      <RuleGroup
        title="The core rules of Paxos"
        entries={matches.filter((entry) => entry.is_core)}
        isOpen
        linkTo={linkTo}
      />
      {Object.entries(ENGINES).map(([engine, title]) => (
        <RuleGroup
          title={`More rules: ${title}`}
          entries={matches.filter((entry) => entry.engine === engine && !entry.is_core)}
          isOpen={isSearching || !entries.some((entry) => entry.is_core)}
          linkTo={linkTo}
        />
      ))}
      <h2>Terms</h2>
      <p class="muted">
        The nodes replicate a log with one command per <em>slot</em>. In <em>phase 1</em>, a <em>proposer</em> picks a
        new <em>round</em> (or ballot), and a quorum of <em>acceptors</em> promises to reject lower rounds and reports
        earlier votes. In <em>phase 2</em>, it proposes the value with the highest reported round, or a new command if
        there is none. A value is <em>chosen</em> once a <em>quorum</em> (a majority) has voted for it in one round, and
        must then never change. A vote is <em>durable</em> once it is synced to disk.
      </p>
    </section>
  );
}

// In `paxoscluster ui`, the server generates each replay on demand (see webui/gallery.py).

const index = signal<GalleryEntry[]>([]);
const errorMessage = signal("");

function open([name]: string[]): () => void {
  errorMessage.value = "";
  const server = connect("gallery", (message) => {
    if (!message || message.error) errorMessage.value = message?.error ?? SERVER_UNREACHABLE;
    else if (message.index) {
      index.value = message.index;
      if (name) server.send({ open: name });
    } else if (message.entry.recording) showCounterexample(new Recording(message.entry.recording));
    else errorMessage.value = describeMissingReplay(message.entry.name);
  });
  return server.close;
}

function Landing() {
  const name = route.value[2];
  if (!name && !errorMessage.value)
    return index.value.length ? (
      <Gallery entries={index.value} linkTo={(entry) => link("gallery", entry.name)} />
    ) : null;
  return (
    <section class="choices">
      <h1>{index.value.find((entry) => entry.name === name)?.rule ?? "Gallery"}</h1>
      <p role="status">
        {errorMessage.value ||
          "Searching for a short run that fails without this rule. This usually takes seconds, but can take minutes …"}
      </p>
      <a href={link("gallery")}>All rules</a>
    </section>
  );
}

export const gallery: View = { title: "Gallery", open, Landing, Sidebar: () => null };
