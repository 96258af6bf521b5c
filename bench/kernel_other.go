//go:build !linux

package main

import (
	"context"
	"fmt"

	"github.com/clusterparts/clusterparts/bench/contender"
	"github.com/clusterparts/clusterparts/internal/netns"
)

type firewall any

var errLinux = fmt.Errorf("%w: it needs Linux", errUnjudged)

func openEnforcer(*netns.NS) (firewall, error)        { return nil, errLinux }
func openKeepingEnforcer(*netns.NS) (firewall, error) { return nil, errLinux }
func openChainFirewall(*netns.NS) (firewall, error)   { return nil, errLinux }

func kernelSide(func(*netns.NS) (firewall, error)) measureFunc { return kernelAlone }
func kernelAlone(context.Context) (float64, error)             { return 0, errLinux }

var policyLoad, policyLoadAll, policyChange = kernelSide, kernelSide, kernelSide

func measureEvents(context.Context) (serviceEvents, error)                { return serviceEvents{}, errLinux }
func measurePodConnects(context.Context) (map[int][2]float64, error)      { return nil, errLinux }
func runOurProxy(int) func(context.Context) (contender.DataPlane, error)  { return noDataPlane }
func runKubeProxy(int) func(context.Context) (contender.DataPlane, error) { return noDataPlane }
func noDataPlane(context.Context) (contender.DataPlane, error) {
	return contender.DataPlane{}, errLinux
}

func kernelBoth(context.Context) (ours, theirs float64, err error) { return 0, 0, errLinux }

var serviceConnectStraight, policyConnect, measureStressConnect = kernelBoth, kernelBoth, kernelBoth

func measurePulls(context.Context) (pullRound, error)             { return pullRound{}, errLinux }
func measurePods(context.Context) (podRound, error)               { return podRound{}, errLinux }
func measureScrapes(context.Context) (workRound, error)           { return workRound{}, errLinux }
func measureLogs(context.Context) (workRound, error)              { return workRound{}, errLinux }
func measureSharedPull(context.Context) (float64, float64, error) { return 0, 0, errLinux }
func measurePolicyPath(context.Context) (policyPath, error)       { return policyPath{}, errLinux }
func measurePolicyProgram(context.Context) (policyProgram, error) { return policyProgram{}, errLinux }

func fillKubernetes(context.Context, fleetSize) (fleetFigures, error) { return nil, errLinux }

func runOurAdmittedFleet(context.Context, *admittedCluster) (fleetFigures, error) {
	return nil, errLinux
}
func runKubeAdmittedFleet(context.Context, *admittedCluster) (fleetFigures, error) {
	return nil, errLinux
}

func measureAPIServers(context.Context) (r [2]apiCosts, _ error)      { return r, errLinux }
func measureOrchestrators(context.Context) (r [2]wholeCosts, _ error) { return r, errLinux }

func dropFromPageCache(string) error { return errLinux }

var measureKubeClaims, measureFileBurst = kernelAlone, kernelAlone

func measureOurTakes(int) measureFunc                                    { return kernelAlone }
func measureKubeCommands(context.Context) ([]commandTimes, error)        { return nil, errLinux }
func measureOurCommands(context.Context, string) ([]commandTimes, error) { return nil, errLinux }
func measureOurWrites(context.Context) ([]float64, error)                { return nil, errLinux }
func measureKubeWrites(context.Context) ([]float64, error)               { return nil, errLinux }
func measureSnapshots(context.Context) ([]snapshotTimes, error)          { return nil, errLinux }

var measureLeadAfterKill = kernelBoth

func measureIdleTraffic(context.Context) (r [2]idleTraffic, _ error) { return r, errLinux }
func measureIdleWrites(context.Context) (idleWrites, error)          { return idleWrites{}, errLinux }
