package orchestrator_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"os"
	"slices"
	"sync/atomic"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/apiserver"
	"github.com/clusterparts/clusterparts/cluster/orchestrator"
	"github.com/clusterparts/clusterparts/scheduler"
)

const extendedName = "my-program"

// extendedProgram uses the extension points that the program of the Example does not.
type extendedProgram struct {
	settings struct {
		Color string `json:"color"`
	}
	isTuned atomic.Bool
}

func extendedOptions() orchestrator.Options {
	p := new(extendedProgram)
	return orchestrator.Options{
		Name:      extendedName,
		Settings:  &p.settings,
		Addons:    []cluster.Addon{namedAddon("always"), namedAddon("ingress")},
		Configure: p.configure,
		Commands: []orchestrator.Command{
			{Name: "describe", Summary: "describe the node", Serve: p.describe, OnWorkers: true},
			{Name: "echo", Summary: "copy the input in the node", Run: sendInput, Serve: echoInput},
			{Name: "follow", Summary: "print a line, and wait", Serve: printAndWait},
			{Name: "fail", Summary: "fail after some output", Serve: printAndFail},
			{Name: "panic", Summary: "panic in the node", Serve: panicInNode},
		},
	}
}

type addonStats struct{ IsOwn bool }

func namedAddon(name string) cluster.Addon {
	return cluster.Addon{Name: name, Open: func(*cluster.Node) (cluster.Attachment, error) {
		return cluster.Attachment{Stats: func() any { return addonStats{IsOwn: true} }}, nil
	}}
}

func (p *extendedProgram) configure(setup *orchestrator.Setup) error {
	cfg := &setup.Cluster
	cfg.Addons = append(cfg.Addons, namedAddon(p.settings.Color+"_"+string(setup.Role)))
	cfg.Labels = clusterparts.Labels{"color": p.settings.Color}
	cfg.Logger = slog.New(slog.NewJSONHandler(os.Stderr, nil))
	cfg.Tune = func(parts *cluster.Parts) { p.isTuned.Store(parts.Scheduler.Scheduler.Score != nil) }
	if setup.Role == cluster.WorkerRole {
		cfg.Resources = scheduler.Resources{"pods": 7}
	}

	setup.API.Admit = func(context.Context, *apiserver.Admission) error { return errors.New("the program admits none") }
	return nil
}

func (p *extendedProgram) describe(_ context.Context, call *orchestrator.Call, node *orchestrator.Node) error {
	var own []string
	stats := node.Stats().Addons
	for _, name := range slices.Sorted(maps.Keys(stats)) {
		if _, isOwn := stats[name].(addonStats); isOwn {
			own = append(own, name)
		}
	}

	_, err := fmt.Fprintf(call.Stdout, "dir %s, addons %v, tuned %t, API %t, images %t\n",
		call.Dir, own, p.isTuned.Load(), node.API != nil, node.Images != nil && node.Registry != nil)
	return err
}

func sendInput(ctx context.Context, call *orchestrator.Call) error {
	return call.AskNode(ctx, call.Stdin, call.Stdout)
}

func echoInput(_ context.Context, call *orchestrator.Call, _ *orchestrator.Node) error {
	_, err := io.Copy(call.Stdout, call.Stdin)
	return err
}

func printAndWait(ctx context.Context, call *orchestrator.Call, _ *orchestrator.Node) error {
	fmt.Fprintln(call.Stdout, "first line")
	<-ctx.Done()
	return os.WriteFile(call.Dir+"/caller-has-gone", nil, 0o600)
}

func printAndFail(_ context.Context, call *orchestrator.Call, _ *orchestrator.Node) error {
	fmt.Fprintln(call.Stdout, "so far so good")
	return errors.New("but no further")
}

func panicInNode(context.Context, *orchestrator.Call, *orchestrator.Node) error { panic("on purpose") }
