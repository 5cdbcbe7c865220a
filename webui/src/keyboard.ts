// Keyboard shortcuts. The Help panel lists them.
import { selectedInstance } from "./epaxos/panel";
import { isHelpOpen } from "./help";
import { selectMessage } from "./messages";
import { clampTime, togglePlayback, toggleReverse } from "./playback";
import { followLive, inspectedNode, live, recording, seek, selected, t } from "./state";
import { step } from "./steps";

/**
 * If a key removes the focused control, as a rewind does in a lesson, focus the nearest group that remains.
 *
 * The focus would otherwise fall to the body, and the user would have to tab through the whole page again.
 */
function keepFocusNear(target: Element): void {
  const groups = [...document.querySelectorAll<HTMLElement>("[tabindex='-1']")].filter((group) =>
    group.contains(target),
  );
  requestAnimationFrame(() => {
    if (document.activeElement === document.body)
      groups.findLast((group) => group.isConnected)?.focus({ preventScroll: true });
  });
}

export function onKeyDown(event: KeyboardEvent): void {
  const target = event.target as Element;
  if (!recording.value || target.matches("input, select, textarea")) return;
  if (event.altKey || event.ctrlKey || event.metaKey) return; // These are the browser's shortcuts, such as Back.
  if (event.key === " " && target.matches("button:focus-visible, summary")) return; // Let Space activate the control.
  keepFocusNear(target);
  const isOnTimeline = target.matches(".line"),
    { start, end } = recording.value.data;
  const stride = isOnTimeline ? (end - start) / 100 : 1;
  if (isOnTimeline && (event.key === "Home" || event.key === "End")) {
    event.preventDefault();
    seek(event.key === "Home" ? start : end);
  }
  if (event.key === "End" && live.value) followLive();
  if (event.key === " ") {
    event.preventDefault();
    event.shiftKey ? toggleReverse() : togglePlayback();
  }
  if (event.key === "ArrowRight") event.shiftKey ? step(1) : seek(clampTime(t.value + stride));
  if (event.key === "ArrowLeft") event.shiftKey ? step(-1) : seek(clampTime(t.value - stride));
  if (event.key === "ArrowUp" && selected.value) {
    event.preventDefault();
    selectMessage(selected.value.cause);
  }
  if (event.key === "ArrowDown" && selected.value) {
    event.preventDefault();
    selectMessage(selected.value.effects[0]);
  }
  if (event.key === "Escape") {
    selectedInstance.value = "";
    selected.value = inspectedNode.value = null;
    isHelpOpen.value = false;
  }
}
