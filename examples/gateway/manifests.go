package main

import (
	"context"
	"errors"
	"io"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/examples/internal/manifests"
	"github.com/clusterparts/clusterparts/service"
	"github.com/clusterparts/clusterparts/service/gateway"
	"github.com/clusterparts/clusterparts/service/gateway/kube"
)

// input is the manifests, which can be reloaded.
type input struct{ *manifests.Input }

// namedObject has the key by which manifests.Input finds an object's last valid version: the one without the kind.
type namedObject struct{ kube.Object }

func (o namedObject) Key() string { return strings.TrimPrefix(o.Object.Key(), o.Kind()+"/") }

func newInput(paths []string, stdin io.Reader, stderr io.Writer) (in *input, err error) {
	in = &input{}
	kinds := manifests.Kinds{
		"Service": manifests.As[clusterparts.Service], "EndpointSlice": manifests.As[clusterparts.EndpointSlice],
		"Pod": manifests.As[clusterparts.Pod],
	}
	for _, kind := range kube.Kinds() {
		kinds[kind] = decodeObject
	}
	if in.Input, err = manifests.NewInput("gateway", paths, kinds, stdin, stderr); err == nil {
		in.OtherKinds, in.KeepsFiles = decodeForeignPolicy, true
	}
	return in, err
}

// decodeForeignPolicy finds the objects of other controllers that attach to a route, and may be all that guards it.
func decodeForeignPolicy(m manifests.Object) clusterparts.Keyed {
	if o, err := kube.DecodeAs(m.APIVersion, m.Kind, m.Data); err == nil {
		return namedObject{o}
	}
	return nil
}

func decodeObject(m manifests.Object) (clusterparts.Keyed, error) {
	o, err := kube.DecodeAs(m.APIVersion, m.Kind, m.Data)
	return namedObject{o}, m.LocateFaults(err)
}

// invalidObjects are what package kube needs to fail closed: without its BackendTLSPolicy, a backend would get plain text.
func (in *input) invalidObjects() (objects []kube.Object) {
	for _, v := range in.Invalid() {
		if o, is := v.(namedObject); is && o.Object.Key() != "" {
			objects = append(objects, o.Object)
		}
	}
	return objects
}

// readSnapshot reads the manifests, and reports their faults on standard error. Invalid objects come after the valid ones.
func (in *input) readSnapshot(ctx context.Context) (kube.Snapshot, error) {
	all, err := in.Read(ctx, false)
	if err != nil {
		return kube.Snapshot{}, err
	}
	tracker, err := service.NewTracker(service.TrackerConfig{})
	if err != nil {
		return kube.Snapshot{}, err
	}
	snapshot := kube.Snapshot{Time: time.Now()}
	for _, key := range slices.Sorted(maps.Keys(all)) {
		switch v := all[key].(type) {
		case namedObject:
			snapshot.Objects = append(snapshot.Objects, v.Object)
		case clusterparts.Service:
			err = errors.Join(err, tracker.SetService(v))
		case clusterparts.EndpointSlice:
			err = errors.Join(err, tracker.SetSlice(v))
		case clusterparts.Pod:
			err = errors.Join(err, tracker.SetPod(v))
		}
	}
	if err != nil {
		in.Fault(err)
	}
	if err := tracker.Sync(0); err != nil {
		return kube.Snapshot{}, err
	}
	services, err := clusterparts.Collect(ctx, tracker.Watch)
	snapshot.Objects, snapshot.Services = append(snapshot.Objects, in.invalidObjects()...), slices.Collect(maps.Values(services))
	return snapshot, err
}

// translateManifests reads the manifests once, for a command that does not listen.
func (in *input) translateManifests(ctx context.Context, opt options) (*kube.Translation, report, error) {
	snapshot, err := in.readSnapshot(ctx)
	if err != nil {
		return nil, report{}, err
	}
	t, err := kube.Translate(snapshot, opt.kube)
	if err != nil {
		return nil, report{}, err
	}
	findStatus := func(key string) (kube.Status, bool) {
		s, ok := t.Statuses[key]
		return s, ok
	}
	routes, err := gateway.NewRoutes(t.Spec)
	if err != nil {
		return nil, report{}, err
	}
	r := newReport(snapshot.Objects, findStatus, slices.Concat(t.Warnings, warningsOfRoutes(routes)), opt.kube)
	r.addNotes(t.Notes)
	return t, r, nil
}

// warningsOfRoutes gives each warning to the object that its route's name begins with.
func warningsOfRoutes(routes *gateway.Routes) (warnings []clusterparts.FieldError) {
	for _, w := range routes.Warnings() {
		parts := strings.SplitN(w.Route, "/", 4)
		warnings = append(warnings, clusterparts.FieldError{Object: parts[0] + " " + parts[1] + "/" + parts[2], Reason: w.String()})
	}
	return warnings
}
