package state

// LabelControlPlane is the label, with an empty value, that each server gives itself. A worker cannot give itself the
// label.
const LabelControlPlane = "node-role.kubernetes.io/control-plane"

// NodeSystem describes the machine and the program of a node. A field is empty if the node cannot find it out. Each
// field has at most 256 bytes.
type NodeSystem struct {
	OS     string `json:"os,omitempty"`     // as people call it, such as "Debian GNU/Linux 13 (trixie)"
	Kernel string `json:"kernel,omitempty"` // its release, as "uname -r" prints it
	// MachineID is the content of /etc/machine-id, which copies of a disk may share.
	MachineID string `json:"machineID,omitempty"`
	UUID      string `json:"uuid,omitempty"`   // from the firmware
	BootID    string `json:"bootID,omitempty"` // changes when the machine starts
	// Version is that of this library in the node's program, or "devel" for a build in a clone.
	Version string `json:"version,omitempty"`
}
