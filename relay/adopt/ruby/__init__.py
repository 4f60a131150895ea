"""What the Ruby libraries share: jobs of ActiveJob become jobs of Sidekiq (`active_job.py`); YAML is only parsed."""
