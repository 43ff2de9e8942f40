// Copies text to the clipboard.

import { toast } from './toast.js';

/** Copies `text`, and tells the user whether that worked. Call it from a click or a key. @param {string} text */
export async function copy(text) {
  const copied = await navigator.clipboard?.writeText(text).then(() => true, () => false) || copyByEvent(text);
  toast(copied ? 'Copied' : 'The browser does not allow copying. Select the text instead.');
}

/** Copies on a page that is served over plain HTTP, where `navigator.clipboard` does not exist. @param {string} text */
function copyByEvent(text) {
  /** @param {ClipboardEvent} event */
  const fill = (event) => {
    event.clipboardData?.setData('text/plain', text);
    event.preventDefault();
  };
  document.addEventListener('copy', fill);
  const copied = document.execCommand('copy');
  document.removeEventListener('copy', fill);
  return copied;
}
