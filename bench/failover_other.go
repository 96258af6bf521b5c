//go:build !linux

package main

import (
	"context"
	"time"
)

func measureClusterOutage(context.Context, nodeRole, outage) (avoidance, error) {
	return avoidance{}, errLinux
}

func measureGatewayOutage(context.Context) (map[gatewayTraffic]time.Duration, error) {
	return nil, errLinux
}

func measureRestarts(context.Context, outage) (requestCount, error) { return requestCount{}, errLinux }
func measureMiniOutage(context.Context, outage) (avoidance, error)  { return avoidance{}, errLinux }
func measureKubeOutage(context.Context) (float64, error)            { return 0, errLinux }
