// The product's mark, and the switches for colours and time zone.

import { select } from '../kit/controls.js';
import { h } from '../kit/dom.js';
import { prefer, preference } from '../kit/preferences.js';

export function applyTheme() {
  document.documentElement.dataset.theme = preference('theme');
}

export function logo() {
  return h('svg.logo', { width: 18, height: 18, 'aria-hidden': true }, h('path', { d: 'M2 3h5q3 0 3 3M2 9h9q3 0 3 3M2 15h15' }));
}

export function switches() {
  return h('div.switches',
    select('Colours', [['', 'System'], ['light', 'Light'], ['dark', 'Dark']], preference('theme'), (theme) => {
      prefer('theme', theme);
      applyTheme();
    }),
    select('Time zone', [['', 'UTC'], ['local', 'Local time']], preference('zone'), (zone) => prefer('zone', zone)));
}
