// The lesson and game views.
import "./play.css";
import { Landing } from "./lessons/landing";
import { openSession } from "./lessons/session";
import { Sidebar } from "./lessons/sidebar";
import type { View } from "./view";

const makeView = (name: string, title: string, heading: string, text: string): View => ({
  title,
  open: ([lesson]) => openSession(name, lesson),
  Landing: () => <Landing view={name} title={heading} text={text} />,
  Sidebar: () => <Sidebar view={name} />,
});

export const lessons = makeView(
  "lessons",
  "Lessons",
  "Consensus, step by step",
  "Each lesson takes a few minutes and runs on a small simulated cluster. No prior knowledge of Paxos is needed.",
);
export const play = makeView(
  "play",
  "Play",
  "You are the network",
  "You decide which messages are delivered and which are dropped. Choose a rule to disable, then try to violate agreement.",
);
