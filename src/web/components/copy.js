// Shows the buttons that copy a text. Pages work without them.
for (const button of document.querySelectorAll("button[data-copy]")) {
  button.hidden = false;
  button.addEventListener("click", async () => {
    const label = button.firstChild;
    getSelection().selectAllChildren(button.previousElementSibling);
    // Browsers offer the clipboard only to pages with HTTPS.
    const written = navigator.clipboard?.writeText(button.dataset.copy).then(() => true, () => false);
    label.data = (await written) || document.execCommand("copy") ? "Copied" : "Press Ctrl+C";
    setTimeout(() => (label.data = "Copy"), 2000);
  });
}
