"""Code that the Ruby libraries share: a base class, the translation of ActiveJob to Sidekiq, and a safe YAML reader."""
