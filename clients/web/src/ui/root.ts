/** Returns the document or shadow root of a mounted node. Ids, the focus and the targets of events are relative to it. */
export const rootOf = (node: Node) => node.getRootNode() as Document | ShadowRoot

/** Returns the element that has the focus, even inside a shadow root, or undefined if none has it. */
export function focusedElement(): Element | undefined {
  let element = document.activeElement
  while (element?.shadowRoot?.activeElement) element = element.shadowRoot.activeElement
  return element && element !== document.body ? element : undefined
}
