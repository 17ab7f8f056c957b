"""Runs the Kubernetes example with a real control plane, and an imitated kubelet."""
