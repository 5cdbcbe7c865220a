// All safety rules, each with the film that shows why it is needed. See `paxos_twisted.lab.simulator.gallery`.
import "./gallery.css";

export interface Entry { engine: string; name: string; rule: string; end: string; sentences: number }

export const ENGINES: Record<string, string> = { multipaxos: "Multi-Paxos", epaxos: "EPaxos", "primary-backup": "primary-backup" };

export function Gallery({ entries }: { entries: Entry[] }) {
  const engines = Object.keys(ENGINES).filter((engine) => entries.some((entry) => entry.engine === engine));
  return (
    <main class="gallery">
      <nav><strong>Paxos-Twisted</strong></nav>
      <h1>Why is this rule needed? <span>Each film shows the shipped code without one rule, until something goes wrong.</span></h1>
      {engines.map((engine) => {
        const mine = entries.filter((entry) => entry.engine === engine), without = mine.filter((entry) => !entry.end);
        return (
          <section>
            <h2>{ENGINES[engine]}</h2>
            <ul>{mine.filter((entry) => entry.end).map(({ name, rule, end, sentences }) => (
              <li><a href={`${name}.html`}><b>{rule}</b><span>{end}</span><small>{sentences} sentences</small></a></li>
            ))}</ul>
            {without.length > 0 && <details><summary>Without a film: {without.length}</summary>
              <ul>{without.map(({ name, rule }) => <li><b>{rule}</b><span>No run of a cluster was found that misses it. See <code>paxossim mutants {name}</code></span></li>)}</ul></details>}
          </section>
        );
      })}
    </main>
  );
}
