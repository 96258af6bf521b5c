package workload

import (
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"strconv"
	"strings"

	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
)

const (
	// nameDigits are the characters of Kubernetes' generated names, in ascending order. Dashboards match on them.
	nameDigits = "2456789bcdfghjklmnpqrstvwxz"
	// generatedNames is how many names there are for one generateName.
	generatedNames = 27 * 27 * 27 * 27 * 27
	// namesPerSeries leaves room for the plan that goes beyond maxPods. See Memory.Series.
	namesPerSeries = 1 << 20

	// keptOfSetName is how many characters of a set's name even the most shortened name of a pod begins with.
	keptOfSetName = 48
)

// generatesNames reports whether the set's pods are named as Kubernetes names a pod with a generateName.
func (s *Set) generatesNames() bool { return s.Manifest != nil && s.Kind != StatefulSet }

// chooseNaming returns the function that names the pods of a template by their numbers. The names differ from those of
// other owners, and from those of an earlier row that are still stopping.
func (r *plan) chooseNaming(hash string, index int) func(number int) string {
	row := fmt.Append(nil, r.in.Owner, " ", r.in.Created)
	series := r.status.Memory.Series

	// A pool must not use a name twice, so it turns to the other form when the generated names run out.
	if r.set.generatesNames() && series < generatedNames/namesPerSeries {
		prefix := r.findGenerateName(hash, index)
		sum := sha256.Sum256(row)
		first := int(binary.BigEndian.Uint32(sum[:])%generatedNames) + series*namesPerSeries
		return func(number int) string { return prefix + spellNumber(first+number) }
	}

	tag := shortHash(fmt.Append(row, " ", hash), 6) + "-"
	if series > 0 {
		tag = shortHash(fmt.Append(nil, tag, series), 6) + "-"
	}
	return func(number int) string { return r.namePod(tag, number) }
}

// findGenerateName goes by the object that owns the pods in Kubernetes' API, which for a Deployment is a ReplicaSet.
func (r *plan) findGenerateName(hash string, index int) string {
	if r.set.Indexed {
		return schema.GenerateName(r.ref.Name, index)
	}

	owner := r.ref.Name
	isReplicaSet := isManifestOf(r.in.Owner, "ReplicaSet") || isManifestOf(r.in.Owner, "ReplicationController")
	if i := r.status.indexOfTemplate(hash); i >= 0 && r.status.Kind == Deployment && !isReplicaSet {
		owner = nameReplicaSet(owner, r.status.Templates[i])
	}

	return schema.GenerateName(owner, -1)
}

// spellNumber returns the last digits of n, in nameDigits.
func spellNumber(n int) string {
	var digits [schema.GeneratedLength]byte
	for i := len(digits) - 1; i >= 0; i-- {
		digits[i] = nameDigits[n%len(nameDigits)]
		n /= len(nameDigits)
	}
	return string(digits[:])
}

func (r *plan) namePod(tag string, number int) string {
	return shortenSetName(r.ref.Name) + "-" + tag + strconv.Itoa(number)
}

// shortenSetName returns what stands for a set in its pods' names and in LabelSet. A name that is too long for a
// label's value ends in a hash.
func shortenSetName(name string) string {
	const most, hashLength = 63, 8
	if len(name) <= most {
		return name
	}
	return strings.TrimRight(name[:most-hashLength-1], ".") + "-" + shortHash([]byte(name), hashLength)
}

// isNameInUse is for a name with a free number. A pod keeps its name when it is released, and when it is adopted again.
func (r *plan) isNameInUse(name string) bool {
	return r.reserved[name] || r.pods.byName[name] != nil || r.in.isNameTaken != nil && r.in.isNameTaken(name)
}

// noteName tells those who look for the set's pods by the set's name that they would miss a pod.
func (r *plan) noteName(name string) {
	if !strings.HasPrefix(name, shortenSetName(r.ref.Name)+"-") {
		r.status.Memory.OtherNames = true
	}
}
