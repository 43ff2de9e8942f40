// Describes elements, and updates the document to match the description.
//
// An element that is described again stays the same element, so focus, selection, scroll position and typed text
// survive a redraw. Strings always become text nodes: nothing here parses HTML.

/** @typedef {View | Element | string | number | bigint | boolean | null | undefined | Children} Child */
/** @typedef {{ readonly [index: number]: Child, flat: unknown }} Children An array of children. */
/** @typedef {{ [K in keyof HTMLElementEventMap as `on${K}`]?: (event: HTMLElementEventMap[K]) => unknown }} Handlers */
/**
 * @typedef {object} SpecialProps
 * @property {string | number | bigint} [key] Identity among the elements of one array.
 * @property {string | false | null} [class] Added to the classes of the selector.
 * @property {Record<string, string | number | undefined>} [style] CSS properties, named as in a style sheet.
 * @property {(element: HTMLElement) => unknown} [ref] Called once, when the element is in the document.
 */
/** @typedef {SpecialProps & Handlers & Record<string, unknown>} Props */
/** @typedef {{ source: View | Element | string, node: ChildNode, children?: Map<string, Drawn> }} Drawn */

const SVG = 'http://www.w3.org/2000/svg';
const NOT_ATTRIBUTES = new Set(['key', 'ref', 'class', 'style', 'checked']);
const FIELDS = new Set(['input', 'select', 'textarea']);

/** The description of one element. */
export class View {
  /** @param {string} selector @param {Props} props @param {Child[]} children */
  constructor(selector, props, children) {
    this.selector = selector;
    this.props = props;
    this.children = children;
  }
}

/**
 * Describes an element, as in `h('td.r.dim', { title }, 'text')`. The props may be left out.
 * @param {string} selector The tag, and classes after dots.
 * @param {Props | Child} [first]
 * @param {...Child} children
 */
export function h(selector, first, ...children) {
  return first && Object.getPrototypeOf(first) === Object.prototype
    ? new View(selector, /** @type {Props} */ (first), children)
    : new View(selector, {}, [/** @type {Child} */ (first), ...children]);
}

/** @type {Set<() => void>} */
const roots = new Set();
/** @type {(() => unknown)[]} The `ref` callbacks of the draw in progress. */
const refs = [];
let scheduled = false;

/**
 * Draws `view` into the empty element `parent`, now and at every redraw. Returns the function that stops this.
 * @param {Element} parent @param {() => Child} view
 */
export function mount(parent, view) {
  /** @type {Drawn} */
  const root = { source: parent, node: parent };
  const draw = () => {
    const focused = document.activeElement;
    drawChildren(root, [view()]);
    // The browser drops the focus when an element moves within its list.
    if (focused instanceof HTMLElement && document.activeElement === document.body) {
      focused.focus({ preventScroll: true });
    }
    for (const ref of refs.splice(0)) ref();
  };
  roots.add(draw);
  draw();
  return () => void roots.delete(draw);
}

/** Draws all views again before the next frame. */
export function redraw() {
  if (scheduled) return;
  scheduled = true;
  requestAnimationFrame(() => {
    scheduled = false;
    drawNow();
  });
}

/** Draws all views again at once. It must not be called during a draw. */
export function drawNow() {
  for (const draw of roots) draw();
}

/** Loads a style sheet. A page without its styles is still usable, so a failure is ignored. @param {URL} url */
export function styles(url) {
  return new Promise((resolve) => {
    const link = Object.assign(document.createElement('link'), { rel: 'stylesheet', href: url.href });
    link.onload = link.onerror = resolve;
    document.head.append(link);
  });
}

/**
 * Adds the children to `found`, each under its key or else its position. Children that draw nothing keep their
 * position, so a sibling that comes and goes does not replace the elements after it.
 * @param {Child[]} children @param {string} prefix @param {Map<string, Drawn['source']>} found
 */
function identify(children, prefix, found) {
  children.forEach((child, index) => {
    if (child === null || child === undefined || typeof child === 'boolean') return;
    if (Array.isArray(child)) {
      identify(child, `${prefix}${index}/`, found);
    } else if (child instanceof View) {
      const id = `${prefix}${child.props.key === undefined ? index : `=${child.props.key}`} ${child.selector}`;
      found.set(found.has(id) ? `${id} ${index}` : id, child);
    } else if (child instanceof Element) {
      found.set(`${prefix}${index} element`, child);
    } else {
      found.set(`${prefix}${index}`, String(child));
    }
  });
  return found;
}

/** @param {Drawn} parent @param {Child[]} children */
function drawChildren(parent, children) {
  const wanted = identify(children, '', new Map());
  const drawn = (parent.children ??= new Map());
  for (const [id, child] of drawn) {
    if (wanted.has(id) && (!(child.source instanceof Element) || wanted.get(id) === child.source)) continue;
    if (child.node.parentNode === parent.node) child.node.remove();
    drawn.delete(id);
  }
  let next = parent.node.firstChild;
  for (const [id, source] of wanted) {
    let child = drawn.get(id);
    if (child) update(child, source);
    else drawn.set(id, (child = create(source, parent.node instanceof SVGElement)));
    if (child.node === next) next = child.node.nextSibling;
    else parent.node.insertBefore(child.node, next);
  }
}

/** @param {Drawn['source']} source @param {boolean} inSvg @returns {Drawn} */
function create(source, inSvg) {
  if (typeof source === 'string') return { source, node: document.createTextNode(source) };
  if (source instanceof Element) return { source, node: source };
  const [tag = 'div'] = source.selector.split('.');
  const node = inSvg || tag === 'svg' ? document.createElementNS(SVG, tag) : document.createElement(tag);
  const drawn = { source: new View('', {}, []), node };
  update(drawn, source);
  const { ref } = source.props;
  if (ref) refs.push(() => ref(/** @type {HTMLElement} */ (node)));
  return drawn;
}

/** @param {Drawn} drawn @param {Drawn['source']} view */
function update(drawn, view) {
  const old = drawn.source;
  if (old === view) return;
  drawn.source = view;
  if (!(old instanceof View && view instanceof View)) {
    drawn.node.nodeValue = String(view);
    return;
  }
  const element = /** @type {HTMLInputElement} */ (drawn.node);
  const { props } = view;
  const isField = FIELDS.has(element.localName);
  if (old.selector !== view.selector || old.props.class !== props.class) {
    setAttribute(element, 'class', [...view.selector.split('.').slice(1), props.class || []].flat().join(' ') || null);
  }
  for (const name in { ...old.props, ...props }) {
    if (old.props[name] === props[name] || NOT_ATTRIBUTES.has(name) || (isField && name === 'value')) continue;
    if (!name.startsWith('on')) setAttribute(element, name, props[name]);
    else if (!old.props[name] || !props[name]) listen(drawn, name);
  }
  for (const name in { ...old.props.style, ...props.style }) {
    const value = props.style?.[name];
    if (value !== old.props.style?.[name]) element.style.setProperty(name, String(value ?? ''));
  }
  drawChildren(drawn, view.children);
  // After the children, because a select takes only the value of one of its options.
  const text = String(props.value ?? '');
  if (isField && old.props.value !== props.value && element.value !== text) element.value = text;
  if (old.props.checked !== props.checked) element.checked = Boolean(props.checked);
}

/** @param {Element} element @param {string} name @param {unknown} value */
function setAttribute(element, name, value) {
  const isWord = typeof value === 'boolean' && (name.startsWith('aria-') || name === 'spellcheck');
  if (value === null || value === undefined || (value === false && !isWord)) element.removeAttribute(name);
  else element.setAttribute(name, value === true && !isWord ? '' : String(value));
}

/** @type {WeakMap<Drawn, (event: Event) => void>} */
const listeners = new WeakMap();

/** Makes an event call the handler of the element's latest view, and then redraw. @param {Drawn} drawn @param {string} name */
function listen(drawn, name) {
  const listener = listeners.get(drawn) ?? ((event) => {
    const handler = /** @type {View} */ (drawn.source).props[`on${event.type}`];
    if (typeof handler !== 'function') return;
    redraw();
    const result = handler(event);
    if (result instanceof Promise) result.finally(redraw);
  });
  listeners.set(drawn, listener);
  drawn.node.addEventListener(name.slice(2), listener);
}
