// Keeps the live parts of a page up to date: each event has elements that replace those of the same id. Everything else
// works without this file.
"use strict";

const address = document.body.dataset.live;
const cutOff = document.getElementById("cut-off");
let stream;
let isSubmitting = false;

// A node is only ever updated to one with the same identity, so a link never turns into the link of another key.
function identity(node) {
    const link = node.matches?.("tr, li") ? node.querySelector("a") : node;
    return `${node.nodeName} ${node.id || link?.getAttribute?.("href") || ""}`;
}

// Keeps every node that is still there, so that the focus, selections, typed text and clicks in progress survive.
function update(old, fresh) {
    if (old.isEqualNode(fresh)) return;
    if (old.nodeType !== Node.ELEMENT_NODE) {
        old.nodeValue = fresh.nodeValue;
        return;
    }
    for (const name of old.getAttributeNames()) if (!fresh.hasAttribute(name)) old.removeAttribute(name);
    for (const { name, value } of fresh.attributes) if (old.getAttribute(name) !== value) old.setAttribute(name, value);
    const unused = Map.groupBy(old.childNodes, identity);
    const children = [...fresh.childNodes].map((child) => {
        const kept = unused.get(identity(child))?.shift();
        if (kept) update(kept, child);
        return kept ?? child;
    });
    for (const gone of [...unused.values()].flat()) gone.remove();
    let next = old.firstChild;
    for (const child of children) {
        if (child === next) next = next.nextSibling;
        else old.insertBefore(child, next);
    }
}

// A browser opens only six connections to one server, so a hidden tab holds none, even one that was never shown.
function listenIfVisible() {
    stream?.close();
    if (!address || document.hidden || isSubmitting) return;
    stream = new EventSource(address);
    stream.onopen = () => (cutOff.hidden = true);
    stream.onmessage = (event) => {
        const parts = document.createElement("template");
        parts.innerHTML = event.data;
        const focused = document.activeElement;
        for (const part of [...parts.content.children]) {
            const old = document.getElementById(part.id);
            if (old) update(old, part);
        }
        // An element loses the focus when it is moved.
        if (focused !== document.activeElement) focused?.focus({ preventScroll: true });
    };
    stream.onerror = () => {
        cutOff.hidden = false;
        // The browser reconnects by itself, unless the request was rejected.
        if (stream.readyState === EventSource.CLOSED) setTimeout(listenIfVisible, 3000);
    };
}

document.addEventListener("visibilitychange", listenIfVisible);

// The stream is closed during a submission, or it would report the user's own change as that of another client.
function setSubmitting(value) {
    isSubmitting = value;
    listenIfVisible();
}

// A form that changes a key is sent once, until the page is shown again or the user stops the request.
document.addEventListener("submit", (event) => {
    if (event.target.method !== "post") return;
    if (isSubmitting) event.preventDefault();
    else setSubmitting(true);
});
window.addEventListener("pageshow", () => setSubmitting(false));
window.navigation?.addEventListener("navigateerror", () => setSubmitting(false));

// The second click of a double click may land on the next page, where it would confirm what the user has not read.
document.addEventListener("click", (event) => {
    if (event.detail > 1 && event.target.closest("form[method=post] button")) event.preventDefault();
});

// The name of a new key continues after the folder's prefix.
const newKey = document.querySelector("input#key");
newKey?.setSelectionRange(newKey.value.length, newKey.value.length);

// Checks JSON while it is typed. The console checks it again when it is saved.
const editor = document.querySelector("textarea[data-syntax]");

function checkSyntax() {
    const status = document.getElementById("syntax");
    const text = editor.value.trim();
    status.hidden = editor.dataset.syntax !== "json" && !text.startsWith("{");
    if (status.hidden) return;
    try {
        JSON.parse(editor.value.replace(/^\uFEFF/, ""));
        [status.className, status.textContent] = ["good", "Valid JSON"];
    } catch (error) {
        [status.className, status.textContent] = ["bad", `Invalid JSON: ${error.message}`];
    }
}

if (editor) {
    checkSyntax();
    editor.addEventListener("input", checkSyntax);
}

// `/` focuses the search field, unless the user is typing.
document.addEventListener("keydown", (event) => {
    const isTyping = event.target.closest("input, textarea, select");
    const search = document.querySelector("[role=search] input[type=search]");
    if (event.key !== "/" || event.ctrlKey || event.metaKey || event.altKey || isTyping || !search) return;
    event.preventDefault();
    search.focus();
});
