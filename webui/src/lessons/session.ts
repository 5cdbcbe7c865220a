// The connection to the server, which runs the lesson's simulation (see play.py).
import { batch, signal } from "@preact/signals";
import { Recording, type RecordingData } from "../recording";
import { SERVER_UNREACHABLE, connect } from "../server";
import { recording, reducedMotion, seek, selected, speed, t } from "../state";
import { loadProgress, saveProgress, type Choice } from "./progress";

export interface LessonState {
  recording: RecordingData;
  title: string;
  text: string[];
  terms: Record<string, string>;
  references: string[];
  tasks: [instruction: string, explanation: string][];
  moves: string[];
  completed: number;
  is_off_track: boolean;
  has_used_show_me: boolean;
  violation: string;
  node_actions: [node: number, actions: string[]][];
  cluster_actions: string[];
}

type Request = { start: string; moves: string[] } | { action: string } | { redo: true } | { solve: true };

const ANIMATION_SECONDS = 2.5; // The maximum duration of the animation after an action.
const RECONNECT_MS = 2000;
const LESSON_CHANGED = "This lesson has changed since you last worked on it, so it starts from the beginning.";

export const choices = signal<Choice[]>([]);
export const lessonState = signal<LessonState | null>(null);
export const previouslyCompleted = signal(0); // Hides a task's explanation until its animation has finished.
export const pendingRequest = signal<Request | null>(null);
export const connectionError = signal(""); // Why there is no connection. Only a new connection clears it.
export const requestError = signal("");
export const notice = signal("");
let server: ReturnType<typeof connect>;

/** Return whether a lesson shows its terms on a page of their own, before the first diagram. */
export const hasIntroduction = (lesson: LessonState) => Object.keys(lesson.terms).length > 0;

/** Send a request, unless one is pending: the player would have chosen it for a state that is about to change. */
export function send(request: Request): void {
  if (pendingRequest.value || connectionError.value) return;
  requestError.value = "";
  notice.value = "";
  selected.value = null;
  pendingRequest.value = request;
  server.send(request);
}

/** Load the list of a view's lessons, and resume the one called `name`, if any. Return a function that closes it. */
export function openSession(view: string, name?: string): () => void {
  let reconnectTimer = 0;
  const findChoice = () => choices.value.find((choice) => choice.name === name);

  function resume(name: string): void {
    const choice = findChoice();
    const saved = choice && loadProgress(view, choice);
    // After a reconnection, continue what this tab shows. Another tab may have saved an attempt of its own.
    send({ start: name, moves: lessonState.value?.moves ?? saved?.moves ?? [] });
    if (saved?.isOutdated) notice.value = LESSON_CHANGED;
  }

  function onState(state: LessonState, request: Request): void {
    if ("start" in request && state.moves.length < request.moves.length) notice.value = LESSON_CHANGED;
    // A lesson may be finished with Show me, but a game must be won.
    const isSolved = state.tasks.length > 0 && state.completed === state.tasks.length;
    saveProgress(view, findChoice()!, state.moves, isSolved && !(view === "play" && state.has_used_show_me));
    const isAnimated = "action" in request || "solve" in request;
    previouslyCompleted.value = isAnimated ? lessonState.value!.completed : state.completed;
    lessonState.value = state;
    if (recording.value || state.moves.length || !hasIntroduction(state)) showDiagrams(isAnimated);
  }

  function openConnection(): void {
    let refusal = "";
    let isAccepted = false;
    server = connect(view, (message) =>
      batch(() => {
        const request = pendingRequest.value;
        pendingRequest.value = null;
        if (!message) {
          connectionError.value = refusal || SERVER_UNREACHABLE;
          reconnectTimer = setTimeout(openConnection, RECONNECT_MS);
        } else if (message.lessons) {
          isAccepted = true;
          connectionError.value = "";
          choices.value = message.lessons;
          if (name) resume(name);
        } else if (!isAccepted) refusal = message.error;
        else if (message.error) requestError.value = message.error;
        else onState(message, request!);
      }),
    );
  }

  choices.value = [];
  lessonState.value = null;
  pendingRequest.value = null;
  connectionError.value = "";
  requestError.value = "";
  notice.value = "";
  openConnection();
  return () => {
    clearTimeout(reconnectTimer);
    server.close();
  };
}

/** Display the lesson's recording, either at its end or by playing the latest move. */
export function showDiagrams(isAnimated = false): void {
  const data = lessonState.value!.recording;
  recording.value = new Recording(data);
  t.value = isAnimated && !reducedMotion.matches ? data.from! : data.end;
  speed.value = Math.max(20, (data.end - t.value) / ANIMATION_SECONDS);
  seek(t.value, t.value < data.end);
}
