// A person in front of Chromium, who finds things by their roles and labels. Servers are reached by a
// name, so that pages are no secure context, as on a LAN; no other name resolves.

import assert from "node:assert/strict";
import axe from "axe-core";
import { chromium } from "playwright-core";
import { PATIENCE_MS, ROOT } from "./server.js";

export const byName = (url) => url.replace("127.0.0.1", "basalt.test");

const DESK = { width: 1360, height: 860 };
const PHONE = { width: 375, height: 760 };
const WIDE = { width: 2200, height: 1200 };

export const launch = () =>
  chromium.launch({
    executablePath: process.env.CHROMIUM,
    args: [
      "--disable-gpu",
      "--no-proxy-server",
      "--host-resolver-rules=MAP basalt.test 127.0.0.1, MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
    ],
  });

export class Person {
  /** Exceptions, breaches of the content security policy, and alerts: there must be none. */
  faults = [];

  static async at(browser, url) {
    const context = await browser.newContext({
      viewport: DESK,
      reducedMotion: "reduce",
      locale: "en-GB",
    });
    context.setDefaultTimeout(PATIENCE_MS);
    const person = new Person(await context.newPage(), byName(url));
    await person.page.goto(person.url);
    return person;
  }

  constructor(page, url) {
    Object.assign(this, { page, url });
    page.on("pageerror", (error) => this.faults.push(error.stack));
    page.on(
      "console",
      (line) =>
        /Content Security Policy|Trusted/.test(line.text()) && this.faults.push(line.text()),
    );
    page.on("dialog", (dialog) => {
      if (dialog.type() !== "beforeunload") this.faults.push(dialog.message());
      dialog.accept();
    });
  }

  /** The topmost dialog, or else the page. */
  get front() {
    return this.page.locator("body, dialog[open]").last();
  }

  role = (role, name) => this.front.getByRole(role, { name, exact: true });
  field = (label) => this.front.getByLabel(label, { exact: true });
  press = (name) => this.role("button", name).first().click();
  follow = (name) => this.role("link", name).first().click();
  sees = (text) => this.front.getByText(text).first().waitFor();
  edit = (card) => this.role("region", card).getByRole("button", { name: "Edit" }).click();

  choose = (field, label) => this.field(field).selectOption({ label });

  async fill(values) {
    for (const [label, value] of Object.entries(values)) {
      await (typeof value === "boolean"
        ? this.field(label).setChecked(value)
        : this.field(label).fill(value));
    }
  }

  /** Fills the form of a dialog, sends it, and waits until that has succeeded. */
  async submit(verb, values = {}) {
    const form = await this.page.locator("dialog[open] form").elementHandle();
    await this.fill(values);
    await this.press(verb);
    await form.waitForElementState("hidden");
  }

  async signIn({ name, secret } = ROOT) {
    await this.fill({ "User or access key": name, "Password or secret key": secret });
    await this.page.keyboard.press("Enter");
    await this.role("button", "Sign out").waitFor();
  }

  /** Loads the page anew, whatever an earlier test has left open. */
  async open(path, query = {}) {
    await this.page.goto(`${this.url}/?${++this.#visits}#/${path}?${new URLSearchParams(query)}`);
    await this.role("heading").first().waitFor();
  }
  #visits = 0;

  /** What is shown passes axe in the light on a desk and in the dark on a phone, and fits both. */
  async judge(name) {
    const { page } = this;
    const folder = process.env.SCREENSHOTS;
    await page.locator(".loading").first().waitFor({ state: "detached" });
    if (await page.evaluate(() => !window.axe)) await page.evaluate(axe.source);
    const looks = [
      ["phone", PHONE, "dark"],
      ...(folder ? [["wide", WIDE, "dark"]] : []),
      ["desk", DESK, "light"],
    ];
    for (const [look, size, colorScheme] of looks) {
      await page.setViewportSize(size);
      await page.emulateMedia({ colorScheme });
      await page.locator(`[data-theme=${colorScheme}]`).waitFor();
      if (folder)
        await page.screenshot({ path: `${folder}/${name}-${look}.png`, caret: "initial" });
      if (size === WIDE) continue;
      const found = await page.evaluate(async () => {
        const { violations } = await axe.run({
          iframes: false,
          preload: false,
          resultTypes: ["violations"],
        });
        const found = violations.map(({ id, nodes }) => `${id}: ${nodes[0].html}`);
        return document.documentElement.scrollWidth > innerWidth ? [...found, "too wide"] : found;
      });
      this.faults.push(...found.map((fault) => `${name}, ${look}: ${fault}`));
    }
  }

  hasSeenNoFault() {
    assert.deepEqual(this.faults.splice(0), []);
  }
}
