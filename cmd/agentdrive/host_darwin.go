package main

import "agentdrive/cmd/internal/cli"

func hostDeps(string) cli.HostDeps { return cli.HostDeps{} }

func markFlusher() {}

func runIfGuest() {}
