// Shows a short message that goes away by itself.

const SHOWN_MS = 4000;
/** @type {number | undefined} */
let timer;

/** Shows `text` in place of the previous message. Screen readers read it out. @param {string} text */
export function toast(text) {
  const element = /** @type {HTMLElement} */ (document.getElementById('toast'));
  // Showing the popover again puts it above a dialog that was opened since.
  element.hidePopover();
  element.showPopover();
  element.textContent = text;
  clearTimeout(timer);
  timer = setTimeout(() => element.hidePopover(), SHOWN_MS);
}
