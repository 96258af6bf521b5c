package classes

import (
	"encoding/json"

	corev1 "k8s.io/api/core/v1"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	keys "github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
)

// Directory is the built-in class of plain directories.
const Directory = keys.DirectoryClass

// SelectedNode is the annotation with the node of a claim.
const SelectedNode = "volume.kubernetes.io/selected-node"

const classPrefix = workload.Prefix + "storageclasses/"

// Storage foresees what package workload binds a claim to. A Storage is valid as long as its Reader.
type Storage struct {
	// FirstDefault is the class that the binder gives a claim without one, or "".
	FirstDefault string

	reader        kube.Reader
	rows          map[string]workload.StorageClass
	newestDefault string
}

// NewStorage reads the rows of the classes.
func NewStorage(r kube.Reader) *Storage {
	s := &Storage{reader: r, rows: map[string]workload.StorageClass{}}

	var newest raftstore.Revision
	for row := range r.Range(raftstore.Range{Prefix: classPrefix}) {
		var class workload.StorageClass
		if json.Unmarshal(row.Value, &class) != nil {
			continue
		}

		s.rows[class.Name] = class
		if class.Default && s.FirstDefault == "" {
			s.FirstDefault = class.Name
		}
		if class.Default && row.Create > newest {
			s.newestDefault, newest = class.Name, row.Create
		}
	}

	if _, isReplaced := s.rows[Directory]; !isReplaced && s.FirstDefault == "" {
		s.FirstDefault, s.newestDefault = Directory, Directory
	}

	return s
}

func classOfVolume(row raftstore.KV) string {
	var volume struct{ Class string }
	_ = json.Unmarshal(row.Value, &volume) // a missing volume has no class
	return volume.Class
}

// Named returns the class that a claim names. The older annotation precedes the field, as in Kubernetes.
func Named(claim *corev1.PersistentVolumeClaim) (class string, isNamed bool) {
	if class, has := claim.Annotations[corev1.BetaStorageClassAnnotation]; has {
		return class, true
	}
	if class := claim.Spec.StorageClassName; class != nil {
		return *class, true
	}
	return "", false
}

// namedVolume returns a claim's volumeName, unless that only stands for a directory.
func (s *Storage) namedVolume(claim *corev1.PersistentVolumeClaim) string {
	name := claim.Spec.VolumeName
	if keys.ClaimOfDirectory(name) == "" {
		return name
	}
	if _, isRetained := s.reader.Get(keys.Volumes + name); isRetained {
		return name
	}
	return ""
}

// chooseDefault returns the class for a new claim that names none, or "" if the claim is to stay without one.
func (s *Storage) chooseDefault(claim *corev1.PersistentVolumeClaim) string {
	if name := s.namedVolume(claim); name != "" {
		row, _ := s.reader.Get(keys.Volumes + name)
		return classOfVolume(row)
	}
	return s.newestDefault
}

// Effective returns the class of the storage that a claim has or may get. That is Directory for a claim that an earlier
// release has given a plain directory for lack of its class, and for the built-in class of k3s, which would otherwise
// be a way around a quota of directories.
func (s *Storage) Effective(claim *corev1.PersistentVolumeClaim) string {
	class, isNamed := Named(claim)
	if s.namedVolume(claim) != "" {
		return class
	}

	// A claim keeps its directory, whichever classes come later.
	if claim.Status.Phase == corev1.ClaimBound && claim.Annotations[SelectedNode] != "" {
		if row, hasRow := s.rows[class]; hasRow && row.ForScheduler().Driver == workload.DirectoryDriver {
			return class
		}
		return Directory
	}

	if !isNamed {
		class = s.FirstDefault
	}

	_, hasRow := s.rows[class]
	if !hasRow && class == keys.LocalPathClass {
		return Directory
	}
	if claim.Status.Phase == corev1.ClaimBound && !hasRow && class != workload.SizedClass { // it has a promise
		return Directory
	}

	return class
}
