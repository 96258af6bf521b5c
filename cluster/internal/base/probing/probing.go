// Package probing has what the checks of package runner share with the node that asks for them.
package probing

// Programs know a kubelet's probes and hooks by these values of User-Agent. The version is that of the API server.
const (
	ProbeAgent = "kube-probe/1.37"
	HookAgent  = "kube-lifecycle/1.37"
)

// StatusError is an answer whose status is not from 200 to 399.
type StatusError struct {
	URI    string
	Code   int
	Status string // such as "404 Not Found"
}

func (e *StatusError) Error() string { return "GET " + e.URI + ": " + e.Status }

// BodyError is a response with a good status whose body has stalled or broken off.
type BodyError struct {
	URI string
	Err error
}

func (e *BodyError) Error() string { return "GET " + e.URI + ": reading the body: " + e.Err.Error() }
func (e *BodyError) Unwrap() error { return e.Err }
