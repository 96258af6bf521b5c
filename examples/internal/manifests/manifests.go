// Package manifests reads Kubernetes objects in YAML or JSON from files, directories and standard input. A file may
// hold several documents or Lists, such as the output of kubectl get -o yaml.
package manifests

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"iter"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"

	"github.com/clusterparts/clusterparts/internal/manifest"
	"github.com/clusterparts/clusterparts/internal/manifest/yamljson"
)

// Object is one object, as JSON.
type Object struct {
	Kind       string
	APIVersion string
	Source     string // its location: "web.yaml:12", "all.json:1: items[3]"
	Data       []byte
}

// Decode unmarshals the object into a value such as a *clusterparts.Service. Each of the joined errors is prefixed with
// Source.
func (o Object) Decode(into any) error { return o.LocateFaults(json.Unmarshal(o.Data, into)) }

// LocateFaults prefixes each of the errors that err joins with Source. It returns nil for nil.
func (o Object) LocateFaults(err error) error {
	if err == nil {
		return nil
	}

	faults := []error{err}
	if many, ok := err.(interface{ Unwrap() []error }); ok {
		faults = slices.Clone(many.Unwrap())
	}

	for i := range faults {
		faults[i] = fmt.Errorf("%s: %w", o.Source, faults[i])
	}

	return errors.Join(faults...)
}

// All yields the objects in the given files and directories, in order. "-", or no path at all, means stdin. Directories
// are searched recursively, in name order, for .yaml, .yml and .json files; hidden files (such as editor locks) and
// pipes are skipped. Unreadable input yields an error with its location, and iteration continues.
func All(stdin io.Reader, paths ...string) iter.Seq2[Object, error] {
	return func(yield func(Object, error) bool) {
		for f, err := range readFiles(stdin, paths) {
			if err != nil {
				if !yield(Object{}, err) {
					return
				}
				continue
			}

			for o, err := range Parse(f.name, f.text) {
				if !yield(o, err) {
					return
				}
			}
		}
	}
}

// file is a file or standard input.
type file struct {
	name string
	text []byte
}

func readFiles(stdin io.Reader, paths []string) iter.Seq2[file, error] {
	if len(paths) == 0 {
		paths = []string{"-"}
	}

	return func(yield func(file, error) bool) {
		for _, p := range paths {
			if p == "-" {
				text, err := readStdin(stdin)
				if err != nil {
					err = fmt.Errorf("reading standard input: %w", err)
				}
				if !yield(file{"stdin", text}, err) {
					return
				}
				continue
			}

			names, err := listManifestFiles(p)
			if err != nil && !yield(file{}, err) {
				return
			}

			for _, name := range names {
				if text, err := os.ReadFile(name); !yield(file{name, text}, err) {
					return
				}
			}
		}
	}
}

// replayedStdin is standard input that is read once and kept for reloads.
type replayedStdin struct {
	io.Reader
	readAll func() ([]byte, error)
}

func newReplayedStdin(r io.Reader) replayedStdin {
	return replayedStdin{r, sync.OnceValues(func() ([]byte, error) { return io.ReadAll(r) })}
}

func readStdin(r io.Reader) ([]byte, error) {
	if replayed, ok := r.(replayedStdin); ok {
		return replayed.readAll()
	}
	return io.ReadAll(r)
}

// listManifestFiles returns the manifests in a directory, or p itself if it is not a directory.
func listManifestFiles(p string) ([]string, error) {
	st, err := os.Stat(p)
	if err != nil {
		return nil, err
	}
	if !st.IsDir() {
		return []string{p}, nil
	}

	p, err = filepath.EvalSymlinks(p)
	if err != nil { // WalkDir does not follow symbolic links
		return nil, err
	}

	var files []string
	var errs []error
	err = filepath.WalkDir(p, func(name string, d fs.DirEntry, err error) error {
		switch {
		case err != nil:
			errs = append(errs, err)
		case name != p && strings.HasPrefix(d.Name(), "."):
			if d.IsDir() {
				return fs.SkipDir
			}
		case !d.IsDir() && d.Type()&(fs.ModeNamedPipe|fs.ModeSocket|fs.ModeDevice) == 0 &&
			slices.Contains([]string{".yaml", ".yml", ".json"}, strings.ToLower(filepath.Ext(name))):
			files = append(files, name)
		}

		return nil
	})

	if len(files) == 0 && err == nil && len(errs) == 0 {
		err = fmt.Errorf("%s: no .yaml, .yml or .json file in it", p)
	}

	return files, errors.Join(append(errs, err)...)
}

// Parse yields the objects in text. name is used in Source and in errors.
func Parse(name string, text []byte) iter.Seq2[Object, error] {
	return func(yield func(Object, error) bool) {
		for o, err := range manifest.Parse(name, text, yamljson.NewConverter(), checkKind) {
			if !yield(Object{Kind: o.Kind, APIVersion: o.APIVersion, Source: o.Source, Data: o.Data}, err) {
				return
			}
		}
	}
}

// knownKinds lists all kinds of the API versions that the programs read, as of Kubernetes 1.37 and Gateway API 1.7.
var knownKinds = map[string][]string{
	"v1": {
		"Binding", "ComponentStatus", "ConfigMap", "Endpoints", "Event", "LimitRange", "Namespace", "Node",
		"PersistentVolume", "PersistentVolumeClaim",
		"Pod", "PodTemplate", "ReplicationController", "ResourceQuota", "Secret", "Service", "ServiceAccount",
	},
	"apps/v1":              {"ControllerRevision", "DaemonSet", "Deployment", "ReplicaSet", "StatefulSet"},
	"batch/v1":             {"CronJob", "Job"},
	"discovery.k8s.io/v1":  {"EndpointSlice"},
	"networking.k8s.io/v1": {"IPAddress", "Ingress", "IngressClass", "NetworkPolicy", "ServiceCIDR"},
	"policy/v1":            {"Eviction", "PodDisruptionBudget"},
	"storage.k8s.io/v1":    {"CSIDriver", "CSINode", "CSIStorageCapacity", "StorageClass", "VolumeAttachment", "VolumeAttributesClass"},
	"gateway.networking.k8s.io/v1": {
		"BackendTLSPolicy", "GRPCRoute", "Gateway", "GatewayClass", "HTTPRoute", "ListenerSet", "ReferenceGrant",
		"TCPRoute", "TLSRoute", "UDPRoute",
	},
}

// checkKind returns why a kind is invalid, or "". Programs skip kinds that they do not use, so a typo would otherwise
// go unnoticed.
func checkKind(t manifest.TypeMeta) string {
	kind, version := t.Kind, t.APIVersion
	all, known := knownKinds[version]
	switch {
	case kind == "":
		return "required"
	case known && !slices.Contains(all, kind):
		return fmt.Sprintf("there is no %q in %s", kind, version)
	}
	return ""
}
