package main

import (
	"context"
	"io"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/examples/internal/manifests"
	"github.com/clusterparts/clusterparts/service/gateway/kube"
)

// input is the manifests, which can be reloaded.
type input struct {
	*manifests.Input
	groups map[string]*serviceGroup // of the last read
}

// contents is what one read has found.
type contents struct {
	objects []kube.Object            // the invalid ones come after the valid ones
	groups  map[string]*serviceGroup // by namespace
}

func (c contents) toSnapshot() kube.Snapshot {
	snapshot := kube.Snapshot{Objects: c.objects, Time: time.Now()}
	for _, g := range c.groups {
		snapshot.Services = slices.AppendSeq(snapshot.Services, maps.Values(g.services))
	}
	return snapshot
}

// namedObject has the key by which manifests.Input finds an object's last valid version: the one without the kind.
type namedObject struct{ kube.Object }

func (o namedObject) Key() string { return strings.TrimPrefix(o.Object.Key(), o.Kind()+"/") }

func newInput(paths []string, stdin io.Reader, stderr io.Writer) (in *input, err error) {
	in = &input{}
	kinds := manifests.Kinds{
		"Service":       asSource(func(s clusterparts.Service) string { return s.Namespace }),
		"EndpointSlice": asSource(func(s clusterparts.EndpointSlice) string { return s.Namespace }),
		"Pod":           asSource(func(p clusterparts.Pod) string { return p.Namespace }),
	}
	for _, kind := range kube.Kinds() {
		kinds[kind] = decodeObject
	}

	in.Input, err = manifests.NewInput("gateway", paths, kinds, stdin, stderr)
	if err == nil {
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

// invalidObjects are what package kube needs to fail closed: without its BackendTLSPolicy, a backend would get plain
// text.
func (in *input) invalidObjects() (objects []kube.Object) {
	for _, v := range in.Invalid() {
		if o, is := v.(namedObject); is && o.Object.Key() != "" {
			objects = append(objects, o.Object)
		}
	}
	return objects
}

// readContents reads the manifests, and reports their faults on standard error.
func (in *input) readContents(ctx context.Context) (contents, error) {
	all, err := in.Read(ctx, false)
	if err != nil {
		return contents{}, err
	}

	in.groups, err = groupServices(ctx, all, in.groups)
	if err != nil {
		return contents{}, err
	}

	var faulty []string
	for namespace, g := range in.groups {
		if g.faults != nil {
			faulty = append(faulty, namespace)
		}
	}

	for _, namespace := range slices.Sorted(slices.Values(faulty)) {
		in.Fault(in.groups[namespace].faults)
	}

	var objects []kube.Object
	for _, v := range all {
		if o, is := v.(namedObject); is {
			objects = append(objects, o.Object)
		}
	}

	return contents{append(objects, in.invalidObjects()...), in.groups}, nil
}

// translateManifests reads the manifests once, for a command that does not listen.
func (in *input) translateManifests(ctx context.Context, opt options) (*kube.Translation, report, error) {
	read, err := in.readContents(ctx)
	if err != nil {
		return nil, report{}, err
	}

	t, err := kube.Translate(read.toSnapshot(), opt.kube)
	if err != nil {
		return nil, report{}, err
	}

	findStatus := func(key string) (kube.Status, bool) {
		s, ok := t.Statuses[key]
		return s, ok
	}

	r := newReport(read.objects, findStatus, t.Warnings, opt.kube)
	r.addNotes(t.Notes)
	return t, r, nil
}
