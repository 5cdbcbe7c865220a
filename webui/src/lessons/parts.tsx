// The components that both the landing pages and the sidebar show.
import { useEffect, useRef } from "preact/hooks";
import { unsaved } from "./progress";
import { connectionError, notice, requestError, type LessonState } from "./session";

export function Terms({ terms }: { terms: LessonState["terms"] }) {
  return (
    <dl class="terms">
      {Object.entries(terms).map(([name, definition]) => (
        <div>
          <dt>{name}</dt>
          <dd>{definition}</dd>
        </div>
      ))}
    </dl>
  );
}

/** Errors, and notices about the student's progress. */
export function Alerts() {
  const error = connectionError.value || requestError.value;
  const paragraph = useRef<HTMLParagraphElement>(null);
  useEffect(() => {
    paragraph.current?.scrollIntoView({ block: "nearest" }); // The player may have scrolled down to a button.
  }, [error]);
  return (
    <>
      {error && (
        <p class="fault" role="alert" ref={paragraph}>
          {error}
        </p>
      )}
      {notice.value && <p role="status">{notice.value}</p>}
      {unsaved.value.size > 0 && <p>This browser does not store your progress, so a reload will lose it.</p>}
    </>
  );
}
