// Keyboard shortcuts. The Help panel lists them.
import { selectedInstance } from "./epaxos/panel";
import { isHelpOpen } from "./help";
import { selectMessage } from "./messages";
import { clampTime, step, togglePlayback, toggleReverse } from "./playback";
import { followLive, inspectedNode, live, recording, seek, selected, t } from "./state";

export function onKeyDown(event: KeyboardEvent): void {
  if (!recording.value || (event.target as Element).matches("input, select")) return;
  if (event.key === " " && (event.target as Element).matches("button:focus-visible")) return; // Let Space activate the focused button.
  const isOnTimeline = (event.target as Element).matches(".line"),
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
