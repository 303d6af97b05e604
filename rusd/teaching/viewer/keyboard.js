// The keys that control time, and the focus that decides who gets a key.

/**
 * Space and the arrow keys control time, unless the reader has moved to a control that needs them.  A control
 * that only has the focus because it was clicked doesn't get them: Space after "Write" must not write again.
 */
export function listenToKeys(app) {
  let hasClicked = false;
  document.addEventListener("pointerdown", () => { hasClicked = true; }, true);
  // Firefox doesn't scroll to a control that the time bar hides only in part.
  document.addEventListener("focusin", ({ target }) => {
    if (!hasClicked && target.tabIndex >= 0 && target.closest("main")) target.scrollIntoView({ block: "nearest" });
  });
  document.addEventListener("keydown", (event) => {
    if (["Tab", "Enter"].includes(event.key)) hasClicked = false;
    const move = (direction) => (event.shiftKey ? app.jump(direction) : app.step(direction));
    const action = { " ": () => app.togglePlay(), ArrowRight: () => move(1), ArrowLeft: () => move(-1) }[event.key];
    if (!action || event.ctrlKey || event.metaKey || event.altKey) return;
    if (event.target.matches("input:not([type=range])") || (!hasClicked && needsKey(event))) return;
    event.preventDefault();
    event.stopPropagation();
    action();
  }, true);
}

function needsKey({ key, target }) {
  return target.matches(key === " " ? "select, button, a, [role=button]" : "select, [role=tab]");
}

/** A click handler that ignores the second click of a double click, because "Pause" has become "Resume" by then. */
export function once(action) {
  return (event) => event.detail > 1 || action();
}

/** Focus an element that is not a control.  The keys then control time, and Tab continues from there. */
export function rest(element) {
  element.tabIndex = -1;
  element.focus({ preventScroll: true });
}

/** Call `draw`.  If that removes or disables the focused control, keep the focus as close to it as possible. */
export function keepingFocus(draw) {
  const focused = document.activeElement;
  const around = [];
  for (let each = focused?.parentElement; each; each = each.parentElement) around.push(each);
  draw();
  if (!focused || (focused.isConnected && !focused.disabled)) return;
  rest(around.find((each) => each.isConnected && each.checkVisibility()));
}
