package workload

import "slices"

// Volume is a directory that the containers of a pod can mount. Set at most one of Claim, HostPath, Files, Image, NFS,
// Ephemeral and Other. If none is set, the volume begins empty, and lasts until the pod finishes or leaves its node
// (emptyDir).
type Volume struct {
	Name string `json:"name"` // a DNS label, unique in the pod; required

	// Claim names one of Pod.Claims.
	Claim string `json:"claim,omitempty"`
	// HostPath is an absolute path on the pod's machine. HostPathType says what must be at the path, or is created:
	// DirectoryOrCreate, Directory, FileOrCreate, File, Socket, CharDevice or BlockDevice. Default: anything is
	// accepted, and a directory is created if the path does not exist.
	HostPath     string `json:"hostPath,omitempty"`
	HostPathType string `json:"hostPathType,omitempty"`
	// Files are written by the node, and replaced all at once within a second of a change. The pod can only read the
	// files.
	Files []FileSource `json:"files,omitempty"`
	// Image names an image whose files the pod can only read. The image is pulled like a container's, with the pod's
	// PullSecrets. PullPolicy has the same default as a container's. Only a runner of containers mounts an image.
	Image      string     `json:"image,omitempty"`
	PullPolicy PullPolicy `json:"pullPolicy,omitempty"`
	// NFS is a directory of an NFS server.
	NFS *NFS `json:"nfs,omitempty"`
	// Ephemeral is the template of a claim that belongs to the pod. The claim is named POD-VOLUME, and the cluster adds
	// that name to Pod.Claims. The claim is deleted with the pod, and replaced by a new claim when the pod moves. The
	// pod waits while a claim of that name is not its own. The template has no Namespace, Name, Owner or Shared.
	Ephemeral *Claim `json:"ephemeral,omitempty"`
	// Other is a kind of volume that no runner here provides, such as "iscsi". A container that mounts such a volume
	// does not start. A stored volume with Image, NFS or Ephemeral also has the name of its kind here: "image", "nfs"
	// or "ephemeral".
	Other string `json:"other,omitempty"`
	// CSI is a volume that the addon of package cluster/csi gets from a driver. Other must be "csi" then, so that a
	// node without the addon refuses the volume.
	CSI *InlineVolume `json:"csi,omitempty"`

	// Memory keeps an empty volume in memory, if the runner can. Default: the volume is on disk.
	//
	// SizeLimit bounds an empty volume, in bytes. In memory and under a project quota, a write beyond SizeLimit fails.
	// Elsewhere the node evicts the pod. Default: only the pod's limits bound the volume.
	Memory    bool  `json:"memory,omitempty"`
	SizeLimit int64 `json:"sizeLimit,omitempty"`
}

// FileSource gives a [Volume] files from a ConfigMap or a Secret of its namespace, or from a field of its pod. The pod
// waits for a source that is missing. Set one of ConfigMap, Secret and Field.
type FileSource struct {
	ConfigMap string `json:"configMap,omitempty"`
	Secret    string `json:"secret,omitempty"`
	// Field and Divisor are as in [EnvSource]. Field may also be metadata.labels or metadata.annotations. Container is
	// the container whose limit is meant. Default: the main container.
	Field     string `json:"field,omitempty"`
	Divisor   int64  `json:"divisor,omitempty"`
	Container string `json:"container,omitempty"`
	// Key is the key whose value is taken. Default: all keys, each as a file of the same name.
	Key string `json:"key,omitempty"`
	// Path is the path of the file within the volume, for a Key or a Field. Default: the Key.
	Path     string `json:"path,omitempty"`
	Mode     *int   `json:"mode,omitempty"`     // permissions, 0 to 0o777; default 0o644
	Optional bool   `json:"optional,omitempty"` // what is missing is left out
}

// Mount says where a container sees a volume.
type Mount struct {
	// Volume names one of Pod.Volumes or of Pod.Claims, or a claim template of the pod's StatefulSet. Required.
	Volume string `json:"volume"`
	Path   string `json:"path"` // in the container; required
	// SubPath is the part of the volume to mount. A file that is mounted with SubPath does not follow changes.
	// SubPathExpr is like SubPath, but expands $(NAME) to the container's variables. Default: the whole volume.
	SubPath     string `json:"subPath,omitempty"`
	SubPathExpr string `json:"subPathExpr,omitempty"`
	ReadOnly    bool   `json:"readOnly,omitempty"`
	// Propagation is "HostToContainer" if the container is to see what is mounted below a HostPath later, and
	// "Bidirectional" if the machine is also to see the container's mounts, which needs Security.Privileged. Default:
	// neither.
	Propagation string `json:"propagation,omitempty"`
}

// Volume returns the volume that a [Mount] of the pod names, with the claim's full name if the mount names a claim
// template. A volume with Ephemeral is returned with its Claim.
func (p Pod) Volume(name string) (v Volume, found bool) {
	if own := name + "-" + p.Name; p.Origin.Kind == StatefulSet && slices.Contains(p.Claims, own) {
		return Volume{Name: name, Claim: own}, true
	}
	if i := slices.IndexFunc(p.Volumes, func(v Volume) bool { return v.Name == name }); i >= 0 {
		v = p.Volumes[i]
		if v.Ephemeral != nil {
			v.Claim, v.Other = p.ephemeralClaimName(v), ""
		}
		return v, true
	}

	if slices.Contains(p.Claims, name) {
		return Volume{Name: name, Claim: name}, true
	}

	return Volume{}, false
}
