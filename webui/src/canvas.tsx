// A canvas that follows its size, the color scheme and the signals that it draws.
import { effect, signal } from "@preact/signals";
import type { JSX } from "preact";
import { useEffect, useRef } from "preact/hooks";
import { dark } from "./colors";
import { recording } from "./state";

const themeVersion = signal(0);
dark.addEventListener("change", () => themeVersion.value++);

type Draw = (ctx: CanvasRenderingContext2D, w: number, h: number) => void;

/** Return the factor by which the style sheet enlarges the page. The canvases draw in unscaled pixels. */
const getScale = () => parseFloat(getComputedStyle(document.documentElement).fontSize) / 16;

/** A canvas that redraws whenever a signal read by its draw function changes. */
export function Canvas(props: {
  name: string;
  label: string;
  draw: Draw;
  attributes?: JSX.IntrinsicElements["canvas"];
  onPoint?: (x: number, y: number, w: number, drag: boolean) => void;
}) {
  const ref = useRef<HTMLCanvasElement>(null);
  useEffect(() => {
    const canvas = ref.current!,
      ctx = canvas.getContext("2d")!,
      size = signal([0, 0]);
    const observer = new ResizeObserver(([entry]) => {
      size.value = [entry!.contentRect.width, entry!.contentRect.height];
    });
    observer.observe(canvas);
    const stop = effect(() => {
      const [w, h] = size.value as [number, number],
        ratio = devicePixelRatio;
      themeVersion.value;
      if (!w || !recording.value) return; // The recording is cleared just before the canvases unmount.
      if (canvas.width !== Math.round(w * ratio)) canvas.width = Math.round(w * ratio);
      if (canvas.height !== Math.round(h * ratio)) canvas.height = Math.round(h * ratio);
      const scale = getScale();
      ctx.setTransform(ratio * scale, 0, 0, ratio * scale, 0, 0);
      props.draw(ctx, w / scale, h / scale);
    });
    return () => {
      stop();
      observer.disconnect();
    };
  }, []);
  const onPointer = (event: PointerEvent, drag: boolean) => {
    if (drag && !event.buttons) return;
    const box = ref.current!.getBoundingClientRect(),
      scale = getScale();
    props.onPoint?.((event.clientX - box.left) / scale, (event.clientY - box.top) / scale, box.width / scale, drag);
  };
  return (
    <canvas
      ref={ref}
      class={props.name}
      role="img"
      aria-label={props.label}
      {...props.attributes}
      onPointerDown={(e) => {
        ref.current!.setPointerCapture(e.pointerId);
        onPointer(e, false);
      }}
      onPointerMove={(e) => onPointer(e, true)}
    />
  );
}
