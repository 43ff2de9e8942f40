// Drives the dialog of a change.

/** The two ways to make a change: its button, or the command that it shows. */
export const WAYS = ['button', 'command'];

/** Presses the button or the item of a menu with this name. */
export function press(within, name) {
  return within.getByRole('button', { name, exact: true }).click();
}

/** Fills the open dialog. The keys are labels; true ticks a box. */
export async function fill(page, values) {
  for (const [label, value] of Object.entries(values)) {
    const control = page.getByRole('dialog').getByLabel(label, { exact: value !== true });
    if (value === true) await control.first().check();
    else if (await control.evaluate((element) => element.localName === 'select')) await control.selectOption(value);
    else await control.fill(value);
  }
}

/** Makes the change of the open dialog in one of the two ways. Returns what the command has printed. */
export async function finish(page, cluster, verb, way = 'button') {
  const dialog = page.getByRole('dialog');
  let printed;
  if (way === 'button') {
    await press(dialog, verb);
  } else {
    await page.evaluate(() => new Promise((drawn) => requestAnimationFrame(() => requestAnimationFrame(drawn))));
    printed = await cluster.paste(await dialog.locator('.command pre').textContent());
    await press(dialog, 'Cancel');
  }
  await dialog.waitFor({ state: 'detached' });
  return printed;
}

/** Returns what a `flowstone` command prints as JSON. */
export async function json(cluster, ...words) {
  return JSON.parse(await cluster.cli('-o', 'json', ...words));
}
