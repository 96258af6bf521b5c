package workload

import (
	"context"
	"encoding/json"
	"slices"

	"github.com/clusterparts/clusterparts/cluster/internal/schema"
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

// leftOut has the paths of the fields that a reading leaves out.
type leftOut struct{ always, withoutNamespaces []string }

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
		_, unread, err = rt.readPod(data)
		return unread, err
	case autoscalerKind:
		return UnreadFields(data)
	}
	s, err := FromManifest(data)
	return rt.narrowUnread(s).Unread, err
}

// narrowUnread keeps what the caller of FromManifest has added.
func (rt Runtime) narrowUnread(s Set) Set {
	if rt.Containers && s.converted != nil && s.Pod.Image != "" {
		added := slices.DeleteFunc(slices.Clone(s.Unread), func(path string) bool {
			return slices.Contains(s.converted.upToRunner, path)
		})
		s.Unread = slices.Concat(rt.list(s.converted.left), added)
	}
	return s
}

// podReadings is the result of both readings of a pod's manifest: see readSet.
type podReadings struct {
	pod          Pod
	first, whole leftOut
}

func readPodTwice(data json.RawMessage) (r podReadings, err error) {
	r.pod, r.first, err = readPodManifest(data, false)
	if err == nil && len(r.first.always) > 0 {
		r.pod, r.whole, err = readPodManifest(data, true)
	}
	return r, err
}

func (rt Runtime) listForPod(r *podReadings) []string {
	if rt.Containers && r.pod.Image != "" {
		return rt.list(r.whole)
	}
	return r.first.always
}

func (rt Runtime) readPod(data json.RawMessage) (Pod, []string, error) {
	r, err := readPodTwice(data)
	if err != nil {
		return Pod{}, nil, err
	}
	return r.pod, rt.listForPod(&r), nil
}
