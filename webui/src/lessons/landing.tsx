// The pages without diagrams: the list of lessons, and a lesson's introduction.
import { useEffect, useRef } from "preact/hooks";
import { link } from "../server";
import { Alerts, Terms } from "./parts";
import { loadProgress, type Choice } from "./progress";
import { choices, lessonState, pendingRequest, showDiagrams, type LessonState } from "./session";

function Introduction({ lesson }: { lesson: LessonState }) {
  const button = useRef<HTMLButtonElement>(null);
  useEffect(() => button.current!.focus({ preventScroll: true }), [lesson]);
  const start = () => {
    showDiagrams();
    scrollTo(0, 0); // On a phone, the student has scrolled down to the button, past where the nodes appear.
  };
  return (
    <section class="introduction">
      <h1>{lesson.title}</h1>
      <Alerts />
      {lesson.text.map((paragraph) => (
        <p>{paragraph}</p>
      ))}
      <h2>New terms</h2>
      <Terms terms={lesson.terms} />
      <button ref={button} onClick={start}>
        Start
      </button>
    </section>
  );
}

function ChoiceItem({ view, choice }: { view: string; choice: Choice }) {
  const { isFinished, moves } = loadProgress(view, choice);
  return (
    <li>
      <a href={link(view, choice.name)}>{choice.title}</a>
      {isFinished ? <small class="finished">Finished</small> : moves.length > 0 && <small>Started</small>}
    </li>
  );
}

export function Landing(props: { view: string; title: string; text: string }) {
  if (lessonState.value) return <Introduction lesson={lessonState.value} />;
  if (pendingRequest.value) return <p class="loading">Opening the lesson …</p>;
  return (
    <section class="choices">
      <h1>{props.title}</h1>
      <p>{props.text}</p>
      <Alerts />
      <ol>
        {choices.value.map((choice) => (
          <ChoiceItem view={props.view} choice={choice} />
        ))}
      </ol>
    </section>
  );
}
