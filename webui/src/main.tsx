// The entry point.
import "./style.css";
import { render } from "preact";
import { onKeyDown } from "./keyboard";
import { Page } from "./page";
import { tick } from "./playback";
import { openSite } from "./site";
import { followLive, playing, recording, seek, selected, speed, t } from "./state";

addEventListener("keydown", onKeyDown);
(window as any).page = { t, playing, speed, selected, recording, seek, followLive }; // For the browser tests.
openSite();
render(<Page />, document.getElementById("page")!);
requestAnimationFrame(tick);
