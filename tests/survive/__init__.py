"""Clusters and failovers under load: nothing is lost, order holds, and delivery resumes. All tests are `long`."""
