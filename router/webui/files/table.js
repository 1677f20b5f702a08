// A table whose rows keep their place while their cells change.

import { compare } from "./model.js";

const most = 500; // rows; the rest are found by searching

export class Table {
  rows = new Map(); // by the item's key: the row, and the texts that it shows
  order = { column: 0, down: false };
  places = new Map(); // of the rows in the last order, by the item's key

  // Each column has a title and text(item), and optionally a sort key value(item), link(item) and a class.
  // again is called when the sort order changes.
  constructor(element, columns, again) {
    this.columns = columns;
    this.element = element;
    this.again = again;
    this.heads = columns.map((column, i) => {
      const button = make("button", column.title);
      button.type = "button";
      button.onclick = () => this.sort(i);
      const head = make("th", button);
      head.className = column.class ?? "";
      head.scope = "col";
      return head;
    });
    this.body = make("tbody");
    this.more = make("caption");
    element.replaceChildren(this.more, make("thead", make("tr", ...this.heads)), this.body);
  }

  sort(column) {
    const figures = this.columns[column].class?.startsWith("figure");
    const again = this.order.column === column;
    this.places.clear();
    this.order = { column, down: again ? !this.order.down : figures };
    this.again();
  }

  show(items, selected) {
    this.heads.forEach((head, i) => {
      const order = i !== this.order.column ? "none" : this.order.down ? "descending" : "ascending";
      if (head.ariaSort !== order) head.ariaSort = order;
    });
    const column = this.columns[this.order.column];
    const value = column.value ?? column.text;
    const sorted = items.map((item) => ({ item, value: value(item) }));
    sorted.sort((a, b) => (this.order.down ? compare(b.value, a.value) : compare(a.value, b.value)));
    if (this.body.matches(":hover") || this.body.querySelector(":focus-visible")) { // do not move rows under the pointer or focus
      const place = ({ item }) => this.places.get(item.key) ?? items.length;
      sorted.sort((a, b) => place(a) - place(b));
    }
    this.places = new Map(sorted.map(({ item }, i) => [item.key, i]));
    const shown = sorted.slice(0, most).map(({ item }) => this.row(item, selected));
    const keep = new Set(shown);
    for (const [key, row] of this.rows) {
      if (keep.has(row)) continue;
      row.element.remove();
      this.rows.delete(key);
    }
    let next = this.body.firstElementChild;
    for (const { element } of shown) {
      if (element === next) next = next.nextElementSibling;
      else this.body.insertBefore(element, next);
    }
    const left = items.length - shown.length;
    const text = items.length === 0 ? "None" : left > 0 ? `The first ${most} of ${items.length}: search for the others` : "";
    if (this.more.textContent !== text) this.more.textContent = text;
  }

  row(item, selected) {
    let row = this.rows.get(item.key);
    if (!row) {
      const cells = this.columns.map((column) => {
        const cell = make("td");
        cell.className = column.class ?? "";
        cell.dataset.title = column.title; // its label in a narrow window
        return cell;
      });
      row = { element: make("tr", ...cells), texts: [] };
      row.element.dataset.host = item.host;
      this.rows.set(item.key, row);
    }
    this.columns.forEach((column, i) => {
      const text = column.text(item);
      if (row.texts[i] === text) return;
      row.texts[i] = text;
      const cell = row.element.children[i];
      if (column.link && text) {
        const link = make("a", text);
        link.href = column.link(item);
        cell.replaceChildren(link);
      } else {
        cell.textContent = text;
      }
    });
    const kind = [item.way ?? item.state, item.host === selected ? "selected" : ""].join(" ");
    if (row.element.className !== kind) row.element.className = kind;
    return row;
  }
}

// make creates an element. Strings become text nodes, so they are never parsed as HTML.
export function make(name, ...children) {
  const element = document.createElement(name);
  element.append(...children);
  return element;
}
