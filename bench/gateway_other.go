//go:build !linux

package main

import "context"

func isProxyBuilt(string) bool                                    { return true }
func measureProxies(context.Context) (proxyRound, error)          { return nil, errLinux }
func measureReloadLatency(context.Context) (reloadLatency, error) { return reloadLatency{}, errLinux }
func measureIdleWebSockets(context.Context) (float64, error)      { return 0, errLinux }

func medianOfTurns(string) measureFunc {
	return func(context.Context) (float64, error) { return 0, errLinux }
}
