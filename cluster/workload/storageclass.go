package workload

import (
	"cmp"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/internal/manifest"
	"github.com/clusterparts/clusterparts/internal/validation"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/scheduler"
)

// The provisioners that need no CSI driver.
const (
	// DirectoryDriver makes a directory on the node of the claim's first pod. The directory's size is not limited.
	DirectoryDriver = "directory.clusterparts.github.io"
	// LoopDriver makes a file system of the claim's size, in a file on the node of the claim's first pod. LoopDriver
	// needs Linux 5.8, root and e2fsprogs.
	LoopDriver = "loop.clusterparts.github.io"
	// NoProvisioner makes nothing: claims wait for a [PersistentVolume] of their class.
	NoProvisioner = "kubernetes.io/no-provisioner"
)

const (
	// SizedClass is a built-in class that needs no row. The class uses LoopDriver, and is Expandable.
	SizedClass = "local-sized"
	// NoClass, as a Claim's Class, asks for a volume without a class, and waits until one fits. A manifest writes
	// NoClass as "".
	NoClass = "-"
)

// directoryProvisioners are those of small Kubernetes distributions, which make a directory too.
var directoryProvisioners = []string{
	"", "k8s.io/minikube-hostpath", localPathProvisioner, "docker.io/hostpath", "microk8s.io/hostpath",
	"kubernetes.io/host-path",
}

func isBuiltIn(driver string) bool { return driver == DirectoryDriver || driver == LoopDriver }

// StorageClass says how claims get their volumes. A change of a class applies to the claims that have no volume yet. A
// change of Expandable applies to all claims, and setting Retain also protects their plain directories.
type StorageClass struct {
	Name string `json:"name,omitempty"` // default: the row's key
	// Default makes this the class of the claims that name no class. If several classes have Default, the first by name
	// is used.
	Default bool `json:"default,omitempty"`
	// Provisioner makes a volume when no volume is Available: [DirectoryDriver], [LoopDriver], [NoProvisioner], the
	// name of a CSI driver, or that of an external provisioner. Default: DirectoryDriver, which also stands in for the
	// host-path provisioners of minikube, k3s, Docker Desktop and MicroK8s.
	Provisioner string `json:"provisioner,omitempty"`
	// External leaves the claims to a program that watches them, unless the nodes have a CSI driver of that name by its
	// socket. A manifest sets External for each name that could be such a driver's. See [StorageClass.IsExternal].
	External bool `json:"external,omitempty"`
	// Parameters and MountOptions are passed to a CSI driver or an external provisioner.
	Parameters   map[string]string `json:"parameters,omitempty"`
	MountOptions []string          `json:"mountOptions,omitempty"`
	// Immediate binds a claim at once. Default: when its first pod is placed (WaitForFirstConsumer). The built-in
	// drivers bind at once only in a cluster of one node, and only a claim that no pod names yet, since a pod must run
	// where its data is.
	Immediate bool `json:"immediate,omitempty"`
	// Retain keeps a volume with its data when its claim is deleted. Default: the volume and its data are deleted.
	Retain bool `json:"retain,omitempty"`
	// Expandable lets the Size of a bound claim grow.
	Expandable bool `json:"expandable,omitempty"`
	// Nodes restricts the nodes for which volumes are made: one term must match (allowedTopologies). Default: any node.
	Nodes []scheduler.NodeTerm `json:"nodes,omitempty"`

	// Status is written by the cluster. Put and Update leave Status unchanged.
	Status ClassStatus `json:"status,omitzero"`
}

// ClassStatus is the observed state of a [StorageClass].
type ClassStatus struct {
	Provider Provider `json:"provider,omitempty"`
}

// IsExternal reports whether a program outside this library makes the volumes of the class. The program finds its name
// in the Status.Provisioner of a claim, and puts a [PersistentVolume] that is reserved for the claim. Unless
// Status.Provider decides, a class is external if it has External, or a name with a slash that is not built in.
func (c StorageClass) IsExternal() bool {
	switch {
	case c.Provisioner == "" || isBuiltIn(c.Provisioner) || strings.HasPrefix(c.Provisioner, "kubernetes.io/"):
		return false
	case c.Status.Provider != "":
		return c.Status.Provider != SocketProvider
	}

	return c.External || strings.Contains(c.Provisioner, "/") && !slices.Contains(directoryProvisioners, c.Provisioner)
}

// Key returns the class's name.
func (c StorageClass) Key() string { return c.Name }

// driver returns "" if nothing here can make the class's volumes, as with Kubernetes' former built-in provisioners.
func (c StorageClass) driver() string {
	switch {
	case c.IsExternal():
		return ""
	case slices.Contains(directoryProvisioners, c.Provisioner):
		return DirectoryDriver
	case strings.Contains(c.Provisioner, "/"):
		return ""
	}
	return c.Provisioner
}

func (c StorageClass) isCSI() bool { return c.driver() != "" && !isBuiltIn(c.driver()) }

// ForScheduler returns the class as package scheduler sees it.
func (c StorageClass) ForScheduler() scheduler.StorageClass {
	out := scheduler.StorageClass{
		Name:   c.Name,
		Late:   !c.Immediate || isBuiltIn(c.driver()),
		Driver: c.driver(),
		Nodes:  c.Nodes,
	}
	if c.IsExternal() {
		out.Driver = c.Provisioner
	}
	if c.isCSI() || c.Status.Provider == PluginProvider {
		out.Nodes = narrowTerms(c.Nodes, hasDriver(c.Provisioner))
	}

	return out
}

// Validate returns nil, or an error that joins a *clusterparts.FieldError for each invalid field.
func (c StorageClass) Validate() error {
	v := newValidator("StorageClass", c.Name)
	v.checkSize("", c, maxStorageRowBytes/2)
	if len(v.Faults) > 0 { // its volumes get a copy
		return v.Err()
	}

	v.Check("name", manifest.DNSSubdomain(c.Name))
	v.Check("provisioner", manifest.LabelKey(cmp.Or(c.Provisioner, DirectoryDriver)))
	if len(c.MountOptions) > 0 && !c.isCSI() && !c.IsExternal() {
		v.Add("mountOptions", "must be empty without a CSI driver or an external provisioner")
	}

	v.checkNodeTerms("nodes", c.Nodes)
	return v.Err()
}

func admitStorageClass(tx *raftstore.Tx, key string, old, c *StorageClass) error {
	if c == nil {
		tx.Delete(schema.ObjectKey(classPrefix + key))
		return nil
	}
	if err := validation.NameFromKey("StorageClass", key, nil, &c.Name); err != nil {
		return err
	}

	c.Status = ClassStatus{}
	if c.Provisioner == localPathProvisioner {
		c.Status.Provider = findLocalPathProviderTx(tx)
	} else if old != nil && old.Provisioner == c.Provisioner {
		c.Status = old.Status
	}

	return nil
}
