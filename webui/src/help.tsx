// What the pictures mean, for whoever sees them for the first time.
import { signal } from "@preact/signals";
import type { FilmFile } from "./recording";

export const isHelp = signal(false);

export function toggleHelp(): void {
  isHelp.value = !isHelp.value;
  requestAnimationFrame(() => document.querySelector(".help")?.scrollIntoView({ block: "nearest" })); // on a telephone it stands below
}

const CLIENTS = ["Small squares", "These are clients. A full one has its answer, and a hollow one waits. Red ones wait longer than usual."] as const;
const LINES = ["Lines between the nodes", "Messages. Time runs to the right. Click on a message to see what led to it and what came of it. A message that is lost is red."] as const;
const KEYS = ["Keys", "Space stops the film, and lets it go on; with shift, backwards. The arrow keys move by a millisecond, with shift to the next event; on the time line they take larger steps. From a chosen message, up and down lead to its cause and its effect, and Escape leads back."] as const;

const LED = [
  ["Circles", "Each circle is a node: a computer with a copy of all data. The full one leads. The others follow it."], CLIENTS, LINES,
  ["Prepare and Promise", "Phase 1. A node that wants to lead asks the others what they have voted for. They tell it, and promise to ignore older leaders."],
  ["Accept and Learn", "Phase 2. The leader asks the others to vote for a command. They write it on their disks, and say so."],
  ["Rows of boxes", "The log: all commands in their order. Each has a place, called a slot. It is decided when a majority of the nodes has voted for it."],
  ["Rounds", "Each time a node wants to lead, it takes a higher number, its round. The highest round counts."], KEYS,
] as const;
const PRIMARY = [
  ["Circles", "Each circle is a node: a computer with a copy of all data. The full one is the primary. The others are its backups."], CLIENTS, LINES,
  ["Update and Ack", "The primary sends each command to its backups. They write it on their disks, and say so. Then the client gets its answer."],
  ["Rows of boxes", "The log: all commands in their order. Each has a place, called a slot."],
  ["Rounds", "Each primary has a higher number than the one before. The highest one counts."], KEYS,
] as const;
const EQUALS = [
  ["Circles", "Each circle is a node: a computer with a copy of all data. Full ones serve clients. Nobody leads."], CLIENTS, LINES,
  ["PreAccept, Accept, Commit", "A node that a client has asked tells the others, and hears what its command has to wait for. If they do not agree, it asks again, with an Accept. Then it tells them what is decided."],
  ["Rows of boxes", "How many commands each node has applied."], KEYS,
] as const;
const JUDGED = [["Circles", "Each circle is a program that is judged, or a service that it uses."], CLIENTS, LINES, ["Bars below", "The calls that prove what is wrong, with their answers."], KEYS] as const;

export function Help({ file }: { file: FilmFile }) {
  const known = file.claim ? JUDGED : file.leaderless ? EQUALS : file.engine === "primary-backup" ? PRIMARY : LED;
  return (
    <section class="help" aria-label="What you see here">
      <button class="close" onClick={toggleHelp}>Close</button>
      <h2>What you see here</h2>
      <dl>{known.map(([what, text]) => <><dt>{what}</dt><dd>{text}</dd></>)}</dl>
    </section>
  );
}
