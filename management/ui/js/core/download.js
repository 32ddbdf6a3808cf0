// Saving a file from the page.

const KEEP_MS = 60_000;

/**
 * @param {string} fileName
 * @param {Blob} content
 */
export function saveFile(fileName, content) {
  const link = document.createElement("a");
  link.href = URL.createObjectURL(content);
  link.download = fileName;
  link.click();
  setTimeout(() => URL.revokeObjectURL(link.href), KEEP_MS);
}
