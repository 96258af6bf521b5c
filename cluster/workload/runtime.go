package workload

import (
	"context"
	"encoding/json"
	"slices"

	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/internal/manifest"
	"github.com/clusterparts/clusterparts/raftstore"
)

// Runtime describes what runs a cluster's pods, as far as that decides which fields of a manifest are reported as
// ignored. The zero value stands for a runner of which nothing is known, so every field that depends on the runner is
// reported.
type Runtime struct {
	// Containers means that pods with an Image go to a runner that honours all fields of a Pod, as the runner of
	// package cluster/container does.
	Containers bool
	Namespaces bool // each of these has a network namespace, which host ports and Pod.Resolver need
	Tokens     bool // they get what Pod.API asks for
}

// storedRuntime returns that of the node which last joined, if any.
func storedRuntime(ctx context.Context, store *raftstore.Store) Runtime {
	kv, _ := store.Get(ctx, schema.Settings, raftstore.Local())
	settings, _ := schema.DecodeAgreed(kv.Value)
	return Runtime(settings.Runtime)
}

func (rt Runtime) list(left leftOut) []string {
	if rt.Tokens {
		left.always = slices.DeleteFunc(slices.Clone(left.always), needsTokens)
	}
	if rt.Namespaces {
		return left.always
	}
	return slices.Sorted(slices.Values(slices.Concat(left.always, left.withoutNamespaces)))
}

// UnreadFields is like the function [UnreadFields], but for this runtime. The method also accepts the manifest of a
// Pod.
func (rt Runtime) UnreadFields(data json.RawMessage) (unread []string, err error) {
	switch t, _ := manifest.Kind(data); t.Kind {
	case "Pod":
		_, unread, err = rt.ReadPod(data)
		return unread, err
	case autoscalerKind:
		return UnreadFields(data)
	}
	s, err := FromManifest(data)
	return rt.narrowUnread(s).Unread, err
}

// narrowUnread keeps what the caller of FromManifest has added.
func (rt Runtime) narrowUnread(s Set) Set {
	if s.converted != nil && rt.runsAsContainers(&s.Pod) {
		added := slices.DeleteFunc(slices.Clone(s.Unread), func(path string) bool {
			return slices.Contains(s.converted.unread, path)
		})
		s.Unread = slices.Concat(rt.list(s.converted.left), added)
	}
	return s
}

func (rt Runtime) listForPod(r *podReading) []string {
	if rt.runsAsContainers(&r.pod) {
		return rt.list(r.left)
	}
	return r.left.underUnknownRunner()
}

func (rt Runtime) runsAsContainers(p *Pod) bool { return rt.Containers && p.Image != "" }

// ReadPod is [PodFromManifest], but reports the fields that this runtime ignores.
func (rt Runtime) ReadPod(data json.RawMessage) (p Pod, unread []string, err error) {
	r, err := readPod(data)
	if err != nil {
		return Pod{}, nil, err
	}
	return r.pod, rt.listForPod(&r), nil
}
