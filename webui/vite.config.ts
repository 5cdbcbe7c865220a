import { defineConfig, type Plugin } from "vite";

/** Puts scripts and styles into the page: a film is one file that opens from disk. */
const oneFile: Plugin = {
  name: "one-file",
  enforce: "post",
  generateBundle(_, bundle) {
    const page = bundle["index.html"];
    if (page?.type !== "asset") throw new Error("there is no page");
    let html = String(page.source);
    for (const [name, part] of Object.entries(bundle)) {
      if (part === page) continue;
      const text = part.type === "chunk" ? part.code.trim().replaceAll("</", "<\\/") : String(part.source).trim();
      const tag = part.type === "chunk" ? `<script type="module">${text}</script>` : `<style>${text}</style>`;
      html = html.replace(new RegExp(`\\s*<(script|link)[^>]*${name}[^>]*>(</script>)?`), "");
      html = html.replace(part.type === "chunk" ? "</body>" : "</head>", () => `${tag}</${part.type === "chunk" ? "body" : "head"}>`);
      delete bundle[name];
    }
    page.source = html;
    page.fileName = "player.html";
  },
};

export default defineConfig({
  plugins: [oneFile],
  build: { target: "es2022", assetsInlineLimit: 1_000_000, modulePreload: false, outDir: "../paxos_twisted/observability", emptyOutDir: false },
});
