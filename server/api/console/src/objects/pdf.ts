// Pages of a PDF as pictures, read by ranges. Loaded when it is needed.
//
// The file is parsed in a worker, which has no token; its scripts, forms and links are never used.

import { PDFDataRangeTransport, PDFWorker, getDocument } from "pdfjs-dist/legacy/build/pdf.mjs";

/** Of the longer side of a page. */
const PIXELS = 2000;

const { trustedTypes } = window as {
  trustedTypes?: { createPolicy<T>(name: string, rules: T): T };
};
const rules = { createScriptURL: (_: string) => "pdf-worker.js" };
const policy = trustedTypes?.createPolicy("pdf-worker", rules) ?? rules;

export interface Paper {
  pages: number;
  /** Pages count from 1. The canvas holds the text, for screen readers. */
  draw(page: number): Promise<HTMLCanvasElement>;
}

export async function openPdf(
  size: number,
  read: (from: number, to: number) => Promise<ArrayBuffer>,
  closing: AbortSignal,
): Promise<Paper> {
  closing.throwIfAborted();
  const port = new Worker(policy.createScriptURL(""), { type: "module" });
  const range = new PDFDataRangeTransport(size, null);
  // The library would wait for ever after either.
  const failure = new Promise<never>((_, fail) => {
    port.onerror = () => fail(new Error("The PDF viewer failed to start."));
    range.requestDataRange = (from, to) =>
      void read(from, to)
        .then((bytes) => range.onDataRange(from, new Uint8Array(bytes)))
        .catch(fail);
  });
  const task = getDocument({
    range,
    worker: PDFWorker.create({ port }),
    disableAutoFetch: true,
    disableStream: true,
    disableWorkerRendering: true,
    // The content security policy allows none.
    useWasm: false,
    wasmUrl: new URL(".", location.href).href,
  });
  closing.addEventListener("abort", () => {
    // A worker that is lost in a broken file would never confirm its end.
    task.destroy().catch(() => {});
    setTimeout(() => port.terminate(), 1000);
  });
  const file = await Promise.race([task.promise, failure]);
  const draw = async (number: number) => {
    const page = await file.getPage(number);
    const { width, height } = page.getViewport({ scale: 1 });
    const viewport = page.getViewport({ scale: PIXELS / Math.max(width, height) });
    const canvas = document.createElement("canvas");
    [canvas.width, canvas.height] = [viewport.width, viewport.height];
    await page.render({ canvas, viewport }).promise;
    const { items } = await page.getTextContent().catch(() => ({ items: [] }));
    canvas.textContent = items
      .map((one) => ("str" in one ? one.str + (one.hasEOL ? "\n" : "") : ""))
      .join("");
    page.cleanup();
    return canvas;
  };
  return { pages: file.numPages, draw: (number) => Promise.race([draw(number), failure]) };
}
