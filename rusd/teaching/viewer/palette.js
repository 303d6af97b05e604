// The colours of terms.  Each term also has its number wherever its colour appears.

const HUES = [250, 62, 160, 335, 205, 95, 290, 25]; // neighbours differ for colour-blind readers, too

export function hueOf(term) {
  return HUES[(term + HUES.length - 1) % HUES.length];
}

/** The `style` attribute for an element with the class `term`.  style.css derives the colours from it. */
export function termStyle(term) {
  return `--hue: ${hueOf(term)}; --chroma: ${term ? 1 : 0}`;
}

/** The colours for a canvas.  `dark` is whether the page is dark. */
export function termColours(term, dark) {
  const hue = hueOf(term);
  const colour = (lightness, chroma) => `oklch(${lightness} ${term ? chroma : 0.01} ${hue})`;
  return dark
    ? { strong: colour(0.72, 0.13), tint: colour(0.4, 0.08), ink: colour(0.95, 0.03), onStrong: colour(0.2, 0.04) }
    : { strong: colour(0.52, 0.14), tint: colour(0.89, 0.06), ink: colour(0.32, 0.09), onStrong: "#fff" };
}
