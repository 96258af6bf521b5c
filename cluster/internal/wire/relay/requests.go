package relay

import (
	"cmp"
	"errors"

	"github.com/clusterparts/clusterparts/cluster/internal/wire/peer"
)

// Call is the name of the request with a CallQuery. Its stream is the method's result, as JSON.
const Call = "call"

// The methods of a node that a client can call.
const (
	Usage        = "usage"
	Events       = "events"
	WaitRevision = "waitRevision"
	Drain        = "drain"
	ForgetWith   = "forgetWith" // its result is a *state.LossError, which a caller of Forget would take for success
)

// CallQuery has a method and its arguments.
type CallQuery struct {
	Cluster  string `json:"cluster"` // as in LogQuery
	Method   string `json:"method"`
	Name     string `json:"name,omitempty"` // of a node, or the prefix of pods
	Revision uint64 `json:"revision,omitempty"`
	Force    bool   `json:"force,omitempty"` // of ForgetWith
}

// Dial is the name of the request with a DialQuery. After its result, the connection is that to the pod.
const Dial = "dial"

// DialQuery has the arguments of Node.DialPod.
type DialQuery struct {
	Cluster string `json:"cluster"` // as in LogQuery
	Pod     string `json:"pod"`
	Port    uint16 `json:"port"`
}

// SendResult tells the client how its request has gone. result may be nil.
func SendResult(c *peer.Conn, result error) error { return c.SendLine(describeEnd(result)) }

// ReceiveResult returns what SendResult was given, or the error of the connection.
func ReceiveResult(c *peer.Conn) error {
	var f frame
	if err := c.ReceiveLine(&f); err != nil || f.Kind == kindEnd {
		return err
	}
	return cmp.Or(f.knownError(), errors.New(f.Error))
}
