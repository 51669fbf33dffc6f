apiVersion: v2
name: agentdrive
description: Agent Drive's storage servers, CSI driver and control plane
version: 0.7.0-dev
kubeVersion: ">=1.30.0-0"
