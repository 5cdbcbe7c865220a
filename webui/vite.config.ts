import { defineConfig, type Plugin } from "vite";

/** Inline all scripts and styles, so that a recording is a single file that opens from disk. */
const inlineAssets: Plugin = {
  name: "inline-assets",
  enforce: "post",
  generateBundle(_, bundle) {
    const page = bundle["index.html"];
    if (page?.type !== "asset") throw new Error("the bundle contains no index.html");
    let html = String(page.source);
    for (const [name, output] of Object.entries(bundle)) {
      if (output === page) continue;
      const text = output.type === "chunk" ? output.code.trim().replaceAll("</", "<\\/") : String(output.source).trim();
      const tag = output.type === "chunk" ? `<script type="module">${text}</script>` : `<style>${text}</style>`;
      html = html.replace(new RegExp(`\\s*<(script|link)[^>]*${name}[^>]*>(</script>)?`), "");
      html = html.replace(
        output.type === "chunk" ? "</body>" : "</head>",
        () => `${tag}</${output.type === "chunk" ? "body" : "head"}>`,
      );
      delete bundle[name];
    }
    page.source = html;
    page.fileName = "player.html";
  },
};

export default defineConfig({
  plugins: [inlineAssets],
  build: {
    target: "es2022",
    assetsInlineLimit: 1_000_000,
    modulePreload: false,
    outDir: "../paxos_twisted/observability/recording",
    emptyOutDir: false,
  },
});
