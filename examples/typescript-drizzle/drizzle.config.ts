import { defineConfig } from "drizzle-kit";

export default defineConfig({
  dialect: "postgresql",
  schema: "src/shop.ts",
  schemaFilter: ["public"],
  dbCredentials: { url: process.env.DATABASE_URL! },
});
