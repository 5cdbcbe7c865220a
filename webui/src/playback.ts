// Movement of the playback position.
import type { Recording } from "./recording";
import { backwards, isFollowingLive, live, playing, recording, reducedMotion, seek, speed, t } from "./state";
import { moveByEvent } from "./steps";

export function togglePlayback(): void {
  const { start, end, growing } = recording.value!.data;
  playing.value ? seek(t.value) : seek(t.value < end || live.value || growing ? t.value : start, true);
}

export function toggleReverse(): void {
  seek(t.value, !backwards.value);
  backwards.value = playing.value;
}

export const clampTime = (time: number) =>
  Math.max(recording.value!.data.start, Math.min(recording.value!.data.end, time));

const hasPlaybackEnded = ({ data }: Recording) =>
  backwards.value ? t.value === data.start : t.value === data.end && !data.growing;

const REDUCED_MOTION_STEP_MS = 2000;
let lastFrameAt = 0,
  lastStepAt = 0;
export function tick(now: number): void {
  const recorder = live.value;
  if (recorder && recorder.now() > -Infinity) {
    recording.value ??= recorder.recording;
    if (isFollowingLive.value && (!reducedMotion.matches || now - lastStepAt > 500)) {
      // With reduced motion, update only twice per second.
      t.value = recorder.now();
      lastStepAt = now;
    }
  }
  const rec = recording.value;
  if (rec && playing.value && !isFollowingLive.value && reducedMotion.matches && rec.data.from === undefined) {
    // With reduced motion, step from event to event.
    if (now - lastStepAt > REDUCED_MOTION_STEP_MS) {
      moveByEvent(backwards.value ? -1 : 1);
      lastStepAt = now;
      if (hasPlaybackEnded(rec)) seek(t.value);
    }
  } else if (rec && playing.value && !isFollowingLive.value) {
    t.value = clampTime(t.value + ((now - lastFrameAt) / 1000) * (backwards.value ? -speed.value : speed.value));
    if (hasPlaybackEnded(rec)) seek(t.value);
  }
  lastFrameAt = now;
  requestAnimationFrame(tick);
}
