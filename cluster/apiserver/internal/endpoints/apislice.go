package endpoints

import (
	"slices"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/raftstore"
)

var (
	// apiSlice is the name under which clients get the EndpointSlice of the service default/kubernetes.
	apiSlice = kube.Name{Namespace: metav1.NamespaceDefault, Name: "kubernetes"}

	// apiSliceRows are the slices that may have that name; the first that exists has it. They mirror the Endpoints of
	// the service.
	apiSliceRows = []kube.Name{
		apiSlice,
		{Namespace: apiSlice.Namespace, Name: "kubernetes.endpoints-0-ipv4"},
		{Namespace: apiSlice.Namespace, Name: "kubernetes.endpoints-0-ipv6"},
	}
)

// renameAPISlice changes only the view. A server of an earlier version would not know a row of another name for a
// mirror, and would leave the addresses of stopped servers in it.
//
// stored: v0.3.0
func renameAPISlice(v *kube.View) {
	stored := *v
	isCandidate := func(name kube.Name) bool { return slices.Contains(apiSliceRows, name) }

	readFirst := func(r kube.Reader) (*kube.Entry, error) {
		for _, name := range apiSliceRows {
			if e, err := stored.Read(r, name); e != nil || err != nil {
				return e, err
			}
		}
		return nil, nil
	}

	v.Names = func(r kube.Reader, key string) []kube.Name {
		names := stored.Names(r, key)
		if slices.ContainsFunc(names, isCandidate) {
			return slices.Concat(slices.DeleteFunc(slices.Clone(names), isCandidate), apiSliceRows)
		}
		return names
	}

	v.Read = func(r kube.Reader, name kube.Name) (*kube.Entry, error) {
		if !isCandidate(name) {
			return stored.Read(r, name)
		}

		first, err := readFirst(r)
		switch {
		case first == nil || first.Meta.Name == apiSlice.Name && name == apiSlice:
			return first, err
		case name == apiSlice:
			return renameMirror(first), nil
		case name.Name == first.Meta.Name:
			return nil, nil
		}

		return stored.Read(r, name)
	}

	v.Write = func(tx *raftstore.Tx, c *kube.Change) error {
		if c.Name != apiSlice {
			return stored.Write(tx, c)
		}

		first, err := readFirst(kube.TxReader{Tx: tx})
		if err != nil {
			return err
		}
		if first != nil && first.Meta.Name != apiSlice.Name {
			return c.Forbid("it mirrors Endpoints; change those")
		}

		return stored.Write(tx, c)
	}
}

func renameMirror(e *kube.Entry) *kube.Entry {
	meta := *e.Meta
	meta.Name = apiSlice.Name

	members := e.Object().Object
	delete(members, "metadata")

	renamed := kube.NewEntry(&meta, e.Version.Revision(), kube.Encode(members))
	renamed.Derived = true
	return renamed
}
