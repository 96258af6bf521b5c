package podtoken

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/podfiles"
	"github.com/clusterparts/clusterparts/cluster/runner"
)

// request says nothing of what the pod is to get: the server reads that in its own rows. Without a Pod it asks only for
// the Epoch, and with a Certificate only for that.
type request struct {
	Pod       string `json:"pod,omitempty"`
	Placement uint64 `json:"placement,omitempty"`
	// Driver asks only for the DriverTokens of the CSI driver with this name.
	Driver string `json:"driver,omitempty"`

	Certificate *certificateRequest `json:"certificate,omitempty"`
}

// certificateRequest is repeated until the signer has answered.
type certificateRequest struct {
	Index int    `json:"index"`           // in the pod's API.Certificates
	Stub  []byte `json:"stub"`            // PKCS #10, with the public key
	Waits bool   `json:"waits,omitempty"` // the server may wait a moment for the signer
}

// signerAnswer is the state of a PodCertificateRequest.
type signerAnswer struct {
	Name      string    `json:"name"`
	Outcome   string    `json:"outcome,omitempty"` // Issued, Denied or Failed; empty while it waits
	Why       string    `json:"why,omitempty"`
	Chain     string    `json:"chain,omitempty"`
	RefreshAt time.Time `json:"refreshAt,omitzero"`
}

// grant is also what a node keeps in a pod's directory, but for the data of tokens.
type grant struct {
	// Epoch changes when grants should be renewed before their time.
	Epoch   string              `json:"epoch"`
	Time    time.Time           `json:"time,omitzero"`     // of the answer, by the server's clock
	RenewIn time.Duration       `json:"renewIn,omitempty"` // 0: never
	Service netip.AddrPort      `json:"service,omitzero"`
	Mount   string              `json:"mount,omitempty"` // the volume for the usual path, if any
	Files   []podfiles.Supplied `json:"files,omitempty"`
	Tokens  []podfiles.Supplied `json:"tokens,omitempty"`
	Refusal string              `json:"refusal,omitempty"`
	// DriverTokens is the JSON that a CSI driver gets.
	DriverTokens string `json:"driverTokens,omitempty"`
	// IsPodsFault means that the Refusal is a *runner.PodError.
	IsPodsFault bool `json:"podsFault,omitempty"`

	Certificate *signerAnswer `json:"certificate,omitempty"`
}

const (
	callTimeout     = 5 * time.Second
	maxRequestBytes = 4 << 10
)

func askServer(
	ctx context.Context, dial func(ctx context.Context, node, addon string) (net.Conn, error), q request,
) (g grant, _ error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()

	c, err := dial(ctx, "", schema.TokenAddon)
	if err != nil {
		return g, fmt.Errorf("connecting to a server: %w", err)
	}
	defer c.Close()
	defer context.AfterFunc(ctx, func() { c.Close() })()

	if err := json.NewEncoder(c).Encode(q); err != nil {
		return g, fmt.Errorf("sending the request to a server: %w", err)
	}
	if err := json.NewDecoder(c).Decode(&g); err != nil {
		return g, fmt.Errorf("reading the answer of a server: %w", err)
	}

	if g.IsPodsFault {
		return g, &runner.PodError{Err: errors.New(g.Refusal)}
	}
	if g.Refusal != "" {
		return g, errors.New(g.Refusal)
	}

	return g, nil
}

func (s granter) serveWorker(ctx context.Context, worker string, c net.Conn) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	defer context.AfterFunc(ctx, func() { c.Close() })()

	var q request
	if json.NewDecoder(io.LimitReader(c, maxRequestBytes)).Decode(&q) != nil {
		return
	}

	g, err := s.answerNode(ctx, worker, q)
	if err != nil {
		g = grant{Refusal: err.Error(), IsPodsFault: errors.As(err, new(*runner.PodError))}
	}

	_ = json.NewEncoder(c).Encode(g) // the worker asks again
}
