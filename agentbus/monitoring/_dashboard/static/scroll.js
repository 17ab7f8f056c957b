// Restores the scroll position after Back and after a reload. The browser cannot, because a view arrives later than its address.

let shownAddress;

const keyOf = (address) => `scroll ${address}`;

history.scrollRestoration = "manual";
addEventListener("scroll", () => shownAddress && sessionStorage.setItem(keyOf(shownAddress), scrollY), { passive: true });

/** Make the next visit of an address start at the top. */
export function forgetScroll(address) {
  sessionStorage.removeItem(keyOf(new URL(address, document.baseURI).href));
}

/** Scroll a view that has just been shown to its earlier position. */
export function restoreScroll() {
  shownAddress = location.href;
  scrollTo(0, Number(sessionStorage.getItem(keyOf(shownAddress))));
  // On a phone, the navigation is one row that scrolls sideways. Its links are updated after the view.
  requestAnimationFrame(() => {
    const current = document.querySelector("nav [aria-current]");
    current?.parentElement.scrollTo(current.offsetLeft - (innerWidth - current.offsetWidth) / 2, 0);
  });
}
