package rowview

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/util/validation/field"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/storage"
	keys "github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/raftstore"
)

// CheckOwner refuses a new owner that is a key outside the object's namespace. The object would be deleted unless that
// key exists, and so tell its author which keys do. listPrefixes returns those that a namespace and a name follow.
func CheckOwner(c *kube.Change, listPrefixes func() []string) error {
	annotation := func(o *kube.Object, key string) string {
		return kube.Field[string](o, "metadata", "annotations", key)
	}

	owner := annotation(c.New, clusterparts.AnnotationOwner)
	isUnchanged := owner == annotation(c.Old, clusterparts.AnnotationOwner) &&
		annotation(c.New, clusterparts.AnnotationOwnerCreated) == annotation(c.Old, clusterparts.AnnotationOwnerCreated)
	if owner == "" || isUnchanged || !c.Type.Namespaced {
		return nil
	}

	prefixes := listPrefixes()
	if rest, isWhole := strings.CutPrefix(owner, storage.WholePrefix); isWhole {
		resource, _, _ := strings.Cut(rest, "/")
		prefixes = []string{storage.WholePrefix + resource + "/"}
	}

	for _, prefix := range prefixes {
		if strings.HasPrefix(owner, prefix+c.Name.Namespace+"/") {
			return nil
		}
	}

	path := field.NewPath("metadata", "annotations").Key(clusterparts.AnnotationOwner)
	return apierrors.NewInvalid(c.Type.GroupKind(), c.Name.Name, field.ErrorList{
		field.Forbidden(path, "must be the key of an object in the namespace "+c.Name.Namespace),
	})
}

// listHosts returns the hosts that an Ingress or an object of the Gateway API names.
func listHosts(o *kube.Object) (hosts []string) {
	for _, name := range kube.Field[[]any](o, "spec", "hostnames") {
		host, _ := name.(string)
		hosts = append(hosts, host)
	}

	for _, list := range [...]string{"rules", "listeners"} {
		for _, element := range kube.Field[[]any](o, "spec", list) {
			members, _ := element.(map[string]any)
			host, _ := members["host"].(string)
			hostname, _ := members["hostname"].(string)
			hosts = append(hosts, cmp.Or(host, hostname))
		}
	}

	return hosts
}

// maxWarnedHosts bounds the reads of one transaction.
const maxWarnedHosts = 64

// warnOfForeignHosts does not refuse, since only the gateways know the object's class, and whether an owner consents.
func warnOfForeignHosts(_ *view, tx *raftstore.Tx, c *kube.Change) error {
	hosts := listHosts(c.New)
	if len(hosts) == 0 {
		return nil
	}

	r := kube.TxReader{Tx: tx}
	row, _ := r.Get(keys.HostsReserved)
	reserved := decodeOrZero[map[string][]string](row.Value)

	for _, host := range hosts[:min(len(hosts), maxWarnedHosts)] {
		if host == "" || len(host) > 253 {
			continue
		}

		if owners := findOwners(r, reserved, host); len(owners) > 0 && !slices.Contains(owners, c.Name.Namespace) {
			c.Warnings.Addf(
				"the host %s belongs to another namespace; the events of this object say what is not served", host,
			)
		}
	}

	return nil
}

// findOwners returns the owners of a host, or else those of the narrowest reserved wildcard above the host. Wildcards
// that are merely in use do not count, since the listener of a shared Gateway consents for the names below its own.
func findOwners(r kube.Reader, reserved map[string][]string, host string) []string {
	if owners := reserved[host]; owners != nil {
		return owners
	}

	row, _ := r.Get(keys.HostKey(host))
	if owners := decodeOrZero[keys.HostRecord](row.Value).Owners; len(owners) > 0 {
		return slices.Collect(maps.Keys(owners))
	}

	for i := range len(host) {
		if host[i] == '.' && reserved["*"+host[i:]] != nil {
			return reserved["*"+host[i:]]
		}
	}

	return nil
}
