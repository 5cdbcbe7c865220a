// In a lesson, the screens leave out whatever uses a term that only a later lesson introduces.
// The server derives the pattern for those terms from the lesson files (see lessons.py).
import { computed } from "@preact/signals";
import { recording } from "./state";

const laterTerms = computed(() => {
  const pattern = recording.value?.data.later_terms;
  return pattern ? new RegExp(pattern) : null;
});

/** Return whether a text uses only terms that have been introduced. Outside the lessons, all have. */
export const isIntroduced = (text: string) => !laterTerms.value?.test(text);

/** Return a text as it may be shown now: unchanged, without its round numbers, or else as "". */
export function simplify(text: string): string {
  const shortened = isIntroduced("round") ? text : text.replace(/(,| in| of| for) round \d+/g, "");
  return isIntroduced(shortened) ? shortened : "";
}
