// All safety rules, each with the film that shows why it is needed. See `paxos_twisted_lab.simulator.gallery`.
import "./gallery.css";
import { quoted, type FilmFile } from "./recording";

export interface Entry { engine: string; name: string; rule: string; film: FilmFile | null; sentences: number }

export const ENGINES: Record<string, string> = { multipaxos: "Multi-Paxos", epaxos: "EPaxos", "primary-backup": "primary-backup" };

export function Gallery({ entries }: { entries: Entry[] }) {
  const engines = Object.keys(ENGINES).filter((engine) => entries.some((entry) => entry.engine === engine));
  return (
    <main class="gallery">
      <nav><strong>Paxos-Twisted</strong></nav>
      <h1>Why is this rule needed? <span>Each film shows the shipped code without one rule, until something goes wrong.</span></h1>
      <p class="quiet">Some computers, the <em>nodes</em>, keep the same list of commands. A place in that list is a <em>slot</em>. A node that wants to lead takes a
        new number, a <em>round</em>, and asks the others to promise that they ignore lower ones, and to tell what they have voted for. That
        is <em>phase 1</em>. In <em>phase 2</em> it asks for votes: for what it has found in a slot, or else for a new command. What a majority has voted for in
        one round is decided, and must never change. <em>Durable</em> means: on the disk, so that it outlives a crash.</p>
      {engines.map((engine) => {
        const mine = entries.filter((entry) => entry.engine === engine), without = mine.filter((entry) => !entry.film);
        return (
          <section>
            <h2>{ENGINES[engine]}</h2>
            <ul>{mine.map(({ name, rule, film, sentences }) => film && (
              <li><a href={`#${name}`}><b>{rule}</b><span>{quoted(film.events.at(film.events[0]!.kind === "instead" ? 0 : -1)!.text)}</span><small>{name} · {sentences} sentences</small></a></li>
            ))}</ul>
            {without.length > 0 && <details><summary>Without a film: {without.length}</summary>
              <ul>{without.map(({ name, rule }) => <li><b>{rule}</b><span>No run of a cluster was found that misses it. See <code>paxossim mutants {name}</code></span></li>)}</ul></details>}
          </section>
        );
      })}
    </main>
  );
}
