package ingress

import "net/netip"

// A worker's gateway has one stream to the addon of its server. Both sides write one JSON value a line.

// protocolVersion changes only if a worker could not ignore what it does not know.
const protocolVersion = 1

// update is what a server sends. The first update has all rows.
type update struct {
	Version int `json:"version"`
	// IsRefused says that the worker is not selected. It is the last update.
	IsRefused bool `json:"refused,omitempty"`

	Revision uint64   `json:"revision,omitempty"`
	Changed  rows     `json:"changed,omitempty"`
	Deleted  []string `json:"deleted,omitempty"`
	// IsWithdrawn answers IsLeaving: no node sends to the worker's gateway any more.
	IsWithdrawn bool `json:"withdrawn,omitempty"`
}

// workerState is what a worker sends whenever it has changed, after the first update.
type workerState struct {
	Reached uint64 `json:"reached"` // the revision that its gateway serves
	Awaited uint64 `json:"awaited"` // the latest revision that its barrier waits for

	IsServing bool       `json:"serving,omitempty"`
	Addr      netip.Addr `json:"addr,omitzero"` // if it listens on only one
	IsLeaving bool       `json:"leaving,omitempty"`
}

// maxWorkerState bounds a line from a worker, which may be compromised.
const maxWorkerState = 4 << 10
