//go:build !linux

package main

import "context"

func isProxyBuilt(string) bool                           { return true }
func measureProxies(context.Context) (proxyRound, error) { return nil, errLinux }
