// The index of safety rules and their counterexamples. See `paxos_twisted_lab.simulator.gallery`.
import "./gallery.css";
import { curlQuotes, type RecordingData } from "./recording";

export interface GalleryEntry {
  engine: string;
  name: string;
  rule: string;
  recording: RecordingData | null;
  sentences: number;
}

export const ENGINES: Record<string, string> = {
  multipaxos: "Multi-Paxos",
  epaxos: "EPaxos",
  "primary-backup": "primary-backup",
};

export function Gallery({ entries }: { entries: GalleryEntry[] }) {
  const engines = Object.keys(ENGINES).filter((engine) => entries.some((entry) => entry.engine === engine));
  return (
    <main class="gallery">
      <nav>
        <strong>Paxos-Twisted</strong>
      </nav>
      <h1>
        Why is this rule needed?{" "}
        <span>Each replay runs the production code with one rule disabled, until an invariant is violated.</span>
      </h1>
      <p class="muted">
        The nodes replicate a log with one command per <em>slot</em>. In <em>phase 1</em>, a <em>proposer</em> picks a
        new <em>round</em> (or ballot), and a quorum of <em>acceptors</em> promises to reject lower rounds and reports
        earlier votes. In <em>phase 2</em>, it proposes the value with the highest reported round, or a new command if
        there is none. A value is <em>chosen</em> once a <em>quorum</em> (a majority) has voted for it in one round, and
        must then never change. A vote is <em>durable</em> once it is synced to disk.
      </p>
      {engines.map((engine) => {
        const engineEntries = entries.filter((entry) => entry.engine === engine),
          unrecorded = engineEntries.filter((entry) => !entry.recording);
        return (
          <section>
            <h2>{ENGINES[engine]}</h2>
            <ul>
              {engineEntries.map(
                ({ name, rule, recording, sentences }) =>
                  recording && (
                    <li>
                      <a href={`#${name}`}>
                        <b>{rule}</b>
                        <span>
                          {curlQuotes(recording.events.at(recording.events[0]!.kind === "mutation" ? 0 : -1)!.text)}
                        </span>
                        <small>
                          {name} · {sentences} sentences
                        </small>
                      </a>
                    </li>
                  ),
              )}
            </ul>
            {unrecorded.length > 0 && (
              <details>
                <summary>Rules without a replay: {unrecorded.length}</summary>
                <ul>
                  {unrecorded.map(({ name, rule }) => (
                    <li>
                      <b>{rule}</b>
                      <span>
                        No cluster run exposes this mutant. See <code>paxossim mutants {name}</code>
                      </span>
                    </li>
                  ))}
                </ul>
              </details>
            )}
          </section>
        );
      })}
    </main>
  );
}
