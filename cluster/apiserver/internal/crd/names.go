package crd

import (
	"fmt"
	"slices"
	"strings"

	apiextensionsv1 "k8s.io/apiextensions-apiserver/pkg/apis/apiextensions/v1"
	apivalidation "k8s.io/apimachinery/pkg/api/validation"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/raftstore"
)

// namePrefix is followed by a key of nameKeys, and the value is the definition that has the name. So a transaction
// finds a clash without reading the other definitions, which are large.
const namePrefix = kube.Prefix + "names/"

// gatewayGroup has kinds that are built in here, and whose definitions many charts bring along.
const gatewayGroup = "gateway.networking.k8s.io"

type names = apiextensionsv1.CustomResourceDefinitionNames

// nameKeys returns what no two kinds may share.
func nameKeys(group string, n names) []string {
	keys := []string{group + "/kinds/" + n.Kind, group + "/kinds/" + n.ListKind}
	for _, name := range append([]string{n.Plural, n.Singular}, n.ShortNames...) {
		keys = append(keys, group+"/resources/"+name)
	}
	return keys
}

func nameKeysOf(def *kube.Object) []string {
	return nameKeys(kube.Field[string](def, "spec", "group"),
		*kube.As[names](&kube.Object{Object: kube.Field[map[string]any](def, "spec", "names")}))
}

func claimNames(tx *raftstore.Tx, c *kube.Change) error {
	if c.Old != nil {
		for _, key := range nameKeysOf(c.Old) {
			tx.Delete(namePrefix + key)
		}
	}
	if c.Remove {
		return nil
	}

	for _, key := range nameKeysOf(c.New) {
		if kv, found := (kube.TxReader{Tx: tx}).Get(namePrefix + key); found && string(kv.Value) != c.Name.Name {
			return &clusterparts.FieldError{
				Path:   "spec.names",
				Reason: fmt.Sprintf("%q is a name of %s", key[strings.LastIndex(key, "/")+1:], kv.Value),
			}
		}
		tx.Put(namePrefix+key, []byte(c.Name.Name))
	}

	return nil
}

func (d *Definitions) findRival(def *definition) *kube.Type {
	return rivalAmong(d.Fixed(), def.Spec.Group, def.Spec.Names)
}

// rivalAmong returns a type that has one of the names, or nil.
func rivalAmong(catalog kube.Catalog, group string, n names) *kube.Type {
	wanted := nameKeys(group, n)
	for _, t := range catalog {
		isWanted := func(key string) bool { return slices.Contains(wanted, key) }
		if t.Group == group && slices.ContainsFunc(nameKeys(group, namesOf(t)), isWanted) {
			return t
		}
	}
	return nil
}

func namesOf(t *kube.Type) names {
	return names{Plural: t.Plural, Singular: t.Singular, ShortNames: t.ShortNames, Kind: t.Kind, ListKind: t.ListKind}
}

// FindRival returns a type that shares a name with t, or nil.
func FindRival(catalog kube.Catalog, t *kube.Type) *kube.Type {
	return rivalAmong(catalog, t.Group, namesOf(t))
}

// IsGroup reports whether an application may have a group of that name.
func IsGroup(name string) bool {
	return strings.Contains(name, ".") && len(apivalidation.NameIsDNSSubdomain(name, false)) == 0
}

// IsName reports whether a resource, a version or, once in lower case, a kind may have it.
func IsName(name string) bool { return len(apivalidation.NameIsDNS1035Label(name, false)) == 0 }

// NameRule says what IsName wants.
const NameRule = "must be a DNS label that begins with a letter"
