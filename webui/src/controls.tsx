// The playback buttons.
import { togglePlayback, toggleReverse } from "./playback";
import { backwards, followLive, isFollowingLive, live, playing, speed } from "./state";
import { step } from "./steps";

const SPEEDS: [number, string][] = [
  [5, "Very slow"],
  [20, "Slow"],
  [100, "Fast"],
  [1000, "Real time"],
];

export function Controls() {
  return (
    <div class="controls">
      <button aria-label="Previous event" onClick={() => step(-1)}>
        <svg viewBox="0 0 16 16">
          <path d="M4 3v10M13 3 6.5 8l6.5 5z" />
        </svg>
      </button>
      <button aria-label="Play backwards" aria-pressed={backwards.value} onClick={toggleReverse}>
        <svg viewBox="0 0 16 16">
          <path d="M11.5 3 4 8l7.5 5z" />
        </svg>
      </button>
      <button class="play" aria-label={playing.value ? "Pause" : "Play"} onClick={togglePlayback}>
        <svg viewBox="0 0 16 16">{playing.value ? <path d="M5 3v10M11 3v10" /> : <path d="M5 2.5 13 8l-8 5.5z" />}</svg>
      </button>
      <button aria-label="Next event" onClick={() => step(1)}>
        <svg viewBox="0 0 16 16">
          <path d="M12 3v10M3 3l6.5 5L3 13z" />
        </svg>
      </button>
      <div class="speeds" role="group" aria-label="Speed">
        {SPEEDS.map(([ms, name]) => (
          <button
            aria-pressed={!isFollowingLive.value && speed.value === ms}
            onClick={() => {
              isFollowingLive.value = false;
              speed.value = ms;
            }}
          >
            {name}
          </button>
        ))}
        {live.value && (
          <button aria-pressed={isFollowingLive.value} onClick={followLive}>
            Live
          </button>
        )}
      </div>
    </div>
  );
}
