// Conveniences for pages, which all work without them.
const all = (selector) => [...document.querySelectorAll(selector)];

// Times are sent in UTC. They are shown in the reader's time zone, unless the reader prefers UTC.
const inUtc = localStorage.getItem("times") === "utc";
const format = (options) => new Intl.DateTimeFormat("en-US", { hourCycle: "h23", ...options });
const midnight = (date) => new Date(date).setHours(0, 0, 0, 0);
const DAY_MS = 86_400_000;
const MINUTE_MS = 60_000;

function localTime(date, hasSeconds) {
  const second = hasSeconds ? "2-digit" : undefined;
  const clock = format({ hour: "2-digit", minute: "2-digit", second }).format(date);
  const days = Math.round((midnight(date) - midnight(Date.now())) / DAY_MS);
  const year = date.getFullYear() === new Date().getFullYear() ? undefined : "numeric";
  const day = format({ weekday: "short", month: "short", day: "numeric", year }).format(date);
  return `${["yesterday", "today", "tomorrow"][days + 1] ?? day} at ${clock}`;
}

function showLocalTimes() {
  for (const time of all("time[datetime]:not([title])")) {
    time.title = time.textContent;
    time.textContent = localTime(new Date(time.dateTime), /:\d\d:\d\d/.test(time.title));
  }
  for (const tick of all("text[data-at]")) {
    const date = new Date(tick.dataset.at);
    tick.textContent = format({ hour: "2-digit", minute: "2-digit" }).format(date);
  }
}

// People enter times as they read them, and the server gets UTC.
function enterLocalTimes() {
  const minutes = (date) => date.toISOString().slice(0, 16);
  for (const input of all("input[type^=date]")) {
    input.labels[0].textContent = input.labels[0].textContent.replace("UTC", "your time");
  }
  for (const input of all("input[type=date]")) {
    input.form.addEventListener("formdata", ({ formData }) => {
      if (!input.value) return;
      formData.set("since", minutes(new Date(`${input.value}T00:00`)));
      formData.set("until", minutes(new Date(`${input.value}T24:00`)));
    });
  }
  for (const input of all("input[type=datetime-local]")) {
    if (input.value) {
      const date = new Date(`${input.value}Z`);
      input.value = minutes(new Date(date - date.getTimezoneOffset() * MINUTE_MS));
    }
    const shown = input.value;
    input.form.addEventListener("formdata", ({ formData }) => {
      // An hour occurs twice when daylight saving time ends, so only a new value is converted.
      if (input.value === shown) formData.set(input.name, input.defaultValue);
      else if (input.value) formData.set(input.name, minutes(new Date(input.value)));
    });
  }
}

for (const note of all("#times")) {
  const zone = inUtc ? "UTC" : format().resolvedOptions().timeZone.replaceAll("_", " ");
  const button = note.querySelector("button");
  note.firstChild.data = `Times are in ${zone}. `;
  button.textContent = inUtc ? "Show local time" : "Show UTC";
  button.hidden = zone === "UTC" && !inUtc;
  button.addEventListener("click", () => {
    localStorage.setItem("times", inUtc ? "local" : "utc");
    location.reload();
  });
}

function enhance() {
  for (const control of all("[data-copy], [data-check-all]")) control.hidden = false;
  if (!inUtc) showLocalTimes();
}
enhance();
if (!inUtc) enterLocalTimes();

async function copy(button) {
  const label = button.firstChild;
  getSelection().selectAllChildren(button.previousElementSibling);
  // Browsers offer the clipboard only to pages with HTTPS.
  const written = navigator.clipboard?.writeText(button.dataset.copy).then(() => true, () => false);
  label.data = (await written) || document.execCommand("copy") ? "Copied" : "Press Ctrl+C";
  setTimeout(() => (label.data = "Copy"), 2000);
}

document.addEventListener("click", ({ target }) => {
  if (target.matches("[data-copy]")) copy(target);
  if (target.matches("[data-check-all]")) {
    const boxes = all("td [type=checkbox], th [type=checkbox]");
    const checks = boxes.some((box) => !box.checked);
    for (const box of boxes) box.checked = checks;
  }
});

// Replaces the part of the page that shows work in progress, and keeps the reader's place in it.
async function refresh(part) {
  const controls = (root) => [...root.querySelectorAll("a, button, summary, input, select")];
  const response = document.hidden ? null : await fetch(location.href).catch(() => null);
  const page = response?.ok && new DOMParser().parseFromString(await response.text(), "text/html");
  const fresh = page && page.querySelector("#live");
  const isTyping = part.querySelector(":is(input, select):focus");
  if (fresh && !isTyping) {
    const focused = controls(part).indexOf(document.activeElement);
    const open = [...part.querySelectorAll("details")].map((details) => details.open);
    fresh.querySelectorAll("details").forEach((details, at) => (details.open = open[at]));
    part.replaceWith(fresh);
    enhance();
    controls(fresh)[focused]?.focus({ preventScroll: true });
  }
  for (const note of all("#not-live")) note.hidden = document.hidden || Boolean(fresh);
  watch();
}

function watch() {
  const part = document.querySelector("#live[data-seconds]");
  if (part) setTimeout(() => refresh(part), part.dataset.seconds * 1000);
}
watch();
