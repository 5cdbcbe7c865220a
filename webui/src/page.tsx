// The layout of the page.
import { NodeActions } from "./actions";
import { Controls } from "./controls";
import { LogPanel, SequencePanel, Timeline, TopologyPanel } from "./diagrams";
import { EPaxosPanel } from "./epaxos/panel";
import { EventList, announcement } from "./events";
import { ENGINES, Gallery } from "./gallery";
import { Headline } from "./headline";
import { Help, isHelpOpen, toggleHelp } from "./help";
import { Inspector } from "./inspector";
import { MessageDetails } from "./messages";
import type { RecordingData } from "./recording";
import { link } from "./server";
import { currentView, entries, views } from "./site";
import { isFollowingLive, live, recording, selected } from "./state";
import { NodeTable, PlaybackNotice } from "./status";
import { isIntroduced } from "./terms";
import { VIEWS } from "./views";

const ViewLinks = () => (
  <>
    {views.map((name) => (
      <a href={link(name)} aria-current={name === currentView() ? "page" : undefined}>
        {VIEWS[name]!.title}
      </a>
    ))}
  </>
);

const describeCluster = ({ nodes, engine, application }: RecordingData) =>
  [`${nodes.length} nodes`, ENGINES[engine] ?? engine, application].filter(isIntroduced).join(", ");

export function Page() {
  const rec = recording.value;
  const view = views.length ? VIEWS[currentView()]! : null;
  if (!rec && (view || entries))
    return (
      <main class="start">
        <nav>
          <strong>Paxos-Twisted</strong>
          <ViewLinks />
        </nav>
        {view ? (
          <view.Landing />
        ) : (
          <Gallery entries={entries!} linkTo={(entry) => entry.recording && `#${entry.name}`} />
        )}
      </main>
    );
  if (!rec) return <p class="loading">{live.value ? "Connecting to the nodes …" : "Loading the replay …"}</p>;
  return (
    <main
      class={rec.data.rule ? `rule ${rec.data.proposals ? "" : "bare"}` : ""}
      style={{ "--nodes": rec.data.nodes.length }}
    >
      <nav>
        <strong>Paxos-Twisted</strong>
        <ViewLinks />
        {entries && <a href="#">All rules</a>}
        <button class="key" aria-expanded={isHelpOpen.value} onClick={toggleHelp}>
          Help
        </button>
        <span>
          {rec.data.rule ? "Production engine with one rule disabled" : rec.data.title} · {describeCluster(rec.data)} ·{" "}
          {live.value ? (isFollowingLive.value ? "live" : "replay") : rec.data.live ? "recorded" : "simulated"}
        </span>
      </nav>
      <Headline />
      <TopologyPanel />
      {view?.CenterPanel ? (
        <section class="middle">
          <view.CenterPanel />
        </section>
      ) : (
        <SequencePanel />
      )}
      {rec.data.leaderless &&
      !rec.data.updates &&
      (!rec.data.rule || rec.data.instances.some((change) => change.instance)) ? (
        <EPaxosPanel />
      ) : (
        <LogPanel />
      )}
      <aside>
        <Inspector />
        {isHelpOpen.value ? (
          <Help data={rec.data} />
        ) : selected.value ? (
          <MessageDetails />
        ) : (
          <>
            {view ? <view.Sidebar /> : rec.data.buttons && <NodeActions />}
            <NodeTable />
            <EventList />
          </>
        )}
      </aside>
      <p class="visually-hidden" role="status">
        {announcement}
      </p>
      <footer>
        <PlaybackNotice />
        <Controls />
        <Timeline />
      </footer>
    </main>
  );
}
