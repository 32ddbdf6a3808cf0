// Exporting definitions, and importing them after a preview.

import { button, card, cardBody, heading, notice } from "../components/blocks.js";
import { errorNotice, openDialog, toast } from "../components/dialog.js";
import { field, read, selectField } from "../components/fields.js";
import { table } from "../components/table.js";
import { badge, muted, name, prose } from "../components/text.js";
import { ApiError, api, getText, send } from "../core/api.js";
import { h } from "../core/dom.js";
import { saveFile } from "../core/download.js";
import { count, counted, sentence } from "../core/format.js";
import { page } from "../core/page.js";
import { scope } from "../core/router.js";
import { visibleVhosts } from "../core/session.js";
import { emit } from "../core/signals.js";

/**
 * @typedef {{ kind: string, vhost: string | null, name: string }} Subject
 * @typedef {Subject & { action: string, detail: string | null }} Change
 * @typedef {Subject & { skipped: boolean, text: string }} Note
 * @typedef {{ destructive: boolean, warnings: string[] }} Loss
 * @typedef {{ dry_run: boolean, changes: Change[], unchanged: number, notes: Note[], loss: Loss, basis: string }} Report
 * @typedef {{ path: string, file: Blob, report: Report, renewed?: boolean }} Plan
 */

const FILE_BYTES_MAX = 32 * 1024 * 1024;
const ROWS_MAX = 200;
const STALE = 409;

export function definitionsPage() {
  const [exporter, importer] = [new Exporter(), new Importer()];
  const below =
    "Virtual hosts, users, permissions, policies, exchanges, queues and bindings, in RabbitMQ's format. Messages are not included.";
  return page(
    "Definitions",
    async () => null,
    () => [
      heading("Definitions", { below }),
      h("div.columns", null, exporter.view(), importer.form()),
      importer.result(),
    ],
  );
}

/** @param {string} label */
function targetField(label) {
  /** @type {[string, string][]} */
  const vhosts = visibleVhosts().map((vhost) => [vhost, `Virtual host ${vhost}`]);
  return selectField(label, "vhost", [["", "The whole cluster"], ...vhosts], scope());
}

class Exporter {
  /** @type {unknown} */
  #error = null;

  view() {
    const onsubmit = async (/** @type {Event & { target: HTMLFormElement }} */ event) => {
      event.preventDefault();
      const vhost = read(new FormData(event.target), "vhost") || null;
      this.#error = await download(vhost).then(
        () => null,
        (error) => error,
      );
      emit("redraw");
    };
    return card(
      "Export",
      null,
      cardBody(
        h(
          "form.stack",
          { onsubmit },
          targetField("Export from"),
          h(
            "p.hint",
            null,
            "An export of the whole cluster contains password hashes. Keep it private.",
          ),
          this.#error !== null && errorNotice(this.#error),
          h("div.row", null, h("button.button", { type: "submit" }, "Download")),
        ),
      ),
    );
  }
}

/** @param {string | null} vhost */
async function download(vhost) {
  const text = await getText(api("definitions", vhost));
  const day = new Date().toISOString().slice(0, 10);
  saveFile(`bellwether-definitions-${day}.json`, new Blob([text], { type: "application/json" }));
  toast("Exported the definitions.");
}

class Importer {
  /** @type {Plan | Error | "working" | null} */
  #state = null;

  form() {
    const onsubmit = async (/** @type {Event & { target: HTMLFormElement }} */ event) => {
      event.preventDefault();
      this.#show("working");
      const state = await preview(new FormData(event.target)).catch(
        (/** @type {Error} */ error) => error,
      );
      // The user may have chosen another file meanwhile.
      if (this.#state === "working") this.#show(state);
    };
    return card(
      "Import",
      null,
      cardBody(
        h(
          "form.stack",
          { onsubmit, onchange: () => this.#show(null) },
          field(
            "File",
            h("input", {
              type: "file",
              name: "file",
              accept: ".json,application/json",
              required: true,
            }),
          ),
          targetField("Import into"),
          h(
            "div.row",
            null,
            h(
              "button.button.primary",
              { type: "submit" },
              this.#state === "working" ? "Working…" : "Preview import",
            ),
          ),
        ),
      ),
    );
  }

  result() {
    const state = this.#state;
    if (state === null || state === "working") return null;
    if (state instanceof Error) return errorNotice(state);
    const { dry_run, changes, unchanged, notes, loss } = state.report;
    const apply =
      dry_run && changes.length > 0 && button("Import", () => this.#confirm(state), "primary");
    const summary = `${counted(changes.length, "change")} ${dry_run ? "planned" : "made"}, ${count(unchanged)} already in place.`;
    return [
      state.renewed &&
        errorNotice(
          "Nothing was imported, because the cluster has changed since the preview. Review this new preview.",
        ),
      notice(
        dry_run ? "accent" : "good",
        h(
          "div.row.spread",
          { role: "status" },
          h(
            "span",
            null,
            h("strong", null, dry_run ? "Preview: nothing has changed yet. " : "Imported. "),
            summary,
          ),
          apply,
        ),
      ),
      lossNotices(loss),
      notes.length > 0 &&
        card(
          "Skipped or adapted",
          null,
          reportTable(notes, (one) => [
            one.skipped && badge("skipped", "warning"),
            " ",
            prose(one.text),
          ]),
        ),
      changes.length > 0 &&
        card(
          "Changes",
          muted(byKind(changes)),
          reportTable(
            changes.toSorted((a, b) => b.action.localeCompare(a.action)),
            (one) => [
              badge(one.action, one.action === "create" ? "good" : "warning"),
              " ",
              one.detail,
            ],
          ),
        ),
    ];
  }

  /** @param {Plan | Error | "working" | null} state */
  #show(state) {
    this.#state = state;
    emit("redraw");
  }

  /** @param {Plan} plan */
  #confirm({ path, file, report }) {
    const [created, replaced] = ["create", "update"].map((action) =>
      report.changes.filter((one) => one.action === action),
    );
    openDialog({
      title: "Import these definitions?",
      body: () => [
        created?.length ? h("p", null, h("strong", null, "Creates "), byKind(created)) : null,
        replaced?.length
          ? notice("warning", h("p", null, h("strong", null, "Overwrites "), byKind(replaced)))
          : null,
        lossNotices(report.loss),
        !report.loss.destructive &&
          h("p.muted", null, "No message, queue, exchange or user is deleted."),
      ],
      action: report.loss.destructive ? "Import anyway" : "Import",
      danger: Boolean(replaced?.length) || report.loss.destructive,
      submit: () => this.#import({ path, file, report }),
    });
  }

  /**
   * Imports what was previewed, or else shows a new preview.
   * @param {Plan} plan
   */
  async #import({ path, file, report }) {
    try {
      const done = await send("POST", `${path}?report=true&basis=${report.basis}`, file);
      this.#show({ path, file, report: done });
      return "Imported the definitions.";
    } catch (error) {
      if (!(error instanceof ApiError) || error.status !== STALE) throw error;
      const renewed = await send("POST", `${path}?dry_run=true`, file);
      this.#show({ path, file, report: renewed, renewed: true });
      return null;
    }
  }
}

/** @param {Loss} loss */
function lossNotices({ destructive, warnings }) {
  const tone = destructive ? "critical" : "warning";
  return warnings.map((text) => notice(tone, h("p", null, prose(sentence(text)))));
}

/** @param {FormData} form */
async function preview(form) {
  const chosen = /** @type {File} */ (form.get("file"));
  if (chosen.size > FILE_BYTES_MAX) throw new Error("The file is larger than the limit of 32 MiB.");
  // A copy, so that what is imported is what was previewed.
  const file = new Blob([await chosen.arrayBuffer()]);
  const path = api("definitions", read(form, "vhost") || null);
  /** @type {Report} */
  const report = await send("POST", `${path}?dry_run=true`, file);
  return { path, file, report };
}

/** @param {Change[]} changes */
function byKind(changes) {
  const kinds = [...new Set(changes.map((one) => one.kind))];
  return kinds
    .map((kind) => counted(changes.filter((one) => one.kind === kind).length, kind))
    .join(", ");
}

/**
 * @template {Subject} T
 * @param {T[]} rows
 * @param {(row: T) => import("../core/dom.js").Child} outcome
 */
function reportTable(rows, outcome) {
  return [
    table(rows.slice(0, ROWS_MAX), (one) => [one.kind, one.vhost, one.name], [
      { title: "Name", cell: (one) => [muted(`${one.kind} `), name(one.name)] },
      { title: "Virtual host", style: "roomy", cell: (one) => one.vhost && name(one.vhost) },
      { title: "Outcome", cell: outcome },
    ]),
    rows.length > ROWS_MAX &&
      h(
        "p.card-foot",
        null,
        `And ${count(rows.length - ROWS_MAX)} more. bellwether restore --dry-run lists them all.`,
      ),
  ];
}
