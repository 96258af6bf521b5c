package copier

import (
	"errors"
	"io/fs"

	"github.com/clusterparts/clusterparts/cluster/container/internal/cgroup"
	"github.com/clusterparts/clusterparts/cluster/internal/wire/filecall"
	"github.com/clusterparts/clusterparts/cluster/session"
	"github.com/clusterparts/clusterparts/internal/errorkind"
)

// A copier writes a byte to its socket when it is ready. Then it gets a message for each call, with descriptors: a
// control socket, a data socket, the container's root, and perhaps a mount namespace, which it only holds.
//
// The copier reads a Request from the control socket, and answers there with a result. Input or output passes through
// the data socket. Input is whole only if the JSON value true follows the request, since a dead node ends the input
// too. Anything else cancels the call. Both ends are always the same program.
const (
	processName = "clusterparts-copier"
	socketFD    = 3

	minCallFiles, maxCallFiles = 3, 4
)

// Request describes a call.
type Request struct {
	Call   filecall.Call
	Rights Rights
	// Covered are directories at which the container sees other files than the root has. They are refused.
	Covered []string

	// Pod tells the pods of a node apart.
	Pod string
	// Cgroup lies within the pod's, and is made when it is needed. It may be empty.
	Cgroup cgroup.Path
	// OOMScore is the oom_score_adj of a copier in Cgroup.
	OOMScore int
}

// result is zero for a success.
type result struct {
	Text string
	Kind string // one of errorKinds, or empty
}

var errorKinds = errorkind.List{
	{Name: "limit", Err: session.ErrLimit},
	{Name: "dropped", Err: session.ErrDropped},
	{Name: "unsupported", Err: errors.ErrUnsupported},
	{Name: "noFile", Err: fs.ErrNotExist},
	{Name: "exists", Err: fs.ErrExist},
	{Name: "permission", Err: fs.ErrPermission},
	{Name: "invalid", Err: fs.ErrInvalid},
}
