package credentials

import (
	"bufio"
	"cmp"
	"crypto/ed25519"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/internal/base/trust"
)

// A connection has a TLS handshake, one request and one answer, each a line of JSON. The server proves the authority
// with its chain, and the other side then proves a token, or the key of a node, with a certificate of which only the
// key counts.

type request struct {
	Cluster string            `json:"cluster,omitempty"` // these are for a node
	Name    string            `json:"name,omitempty"`
	Key     ed25519.PublicKey `json:"key,omitempty"`
	Retire  bool              `json:"retire,omitempty"` // the node has left, and asks that its key be revoked
	// NeverWorker says that a server's directory has not been a worker's. A server before v0.4.0 does not say.
	NeverWorker bool `json:"neverWorker,omitempty"`
	// Time asks only for the server's time, which is no secret. A server of v0.4.0 refuses.
	Time bool `json:"time,omitempty"`

	Worker    bool   `json:"worker,omitempty"`
	Signature []byte `json:"signature,omitempty"` // of a worker: signedText with its Key

	from netip.Addr // set by the server that answers
}

func (q request) signedText() []byte {
	return []byte("clusterparts worker " + q.Name + " of " + q.Cluster)
}

type answer struct {
	Refusal string `json:"refusal,omitempty"` // a key of refusals
	// Of a Config that the token or the cluster does not allow.
	Field   string                  `json:"field,omitempty"`
	Detail  string                  `json:"detail,omitempty"` // the reason for that, or for any other failure
	Earlier schema.UnfitServerError `json:"earlier,omitempty"`

	Server json.RawMessage `json:"server,omitempty"` // for a server: a savedAuthority
	Client [][]byte        `json:"client,omitempty"` // for a client: its certificate, and the authority's
	Worker *savedWorker    `json:"worker,omitempty"`
	Time   time.Time       `json:"time,omitzero"`
}

const (
	maxRequestBytes = 1 << 10
	maxAnswerBytes  = 32 << 20
	// maxGenerations limits how many rotations a node or a token may miss, since crypto/x509 limits a chain.
	maxGenerations = 32
)

var refusals = map[string]error{"expired": trust.ErrExpired, "revoked": trust.ErrRevoked, "unknown": trust.ErrUnknown}

func receiveLine(c net.Conn, limit int64, v any) error {
	line, err := bufio.NewReader(io.LimitReader(c, limit)).ReadBytes('\n')
	if err != nil {
		return err
	}
	if json.Unmarshal(line, v) != nil { // its error could quote a key
		return errors.New("the other side has sent something unreadable")
	}
	return nil
}

// refuse is the opposite of answer.err.
func refuse(err error) answer {
	if fault, ok := errors.AsType[*clusterparts.FieldError](err); ok {
		return answer{Field: fault.Path, Detail: fault.Reason}
	}
	if server, ok := errors.AsType[schema.UnfitServerError](err); ok {
		return answer{Earlier: server}
	}

	for word, known := range refusals {
		if errors.Is(err, known) {
			return answer{Refusal: word}
		}
	}

	return answer{Detail: err.Error()}
}

func (a answer) err() error {
	switch {
	case a.Field != "":
		return &clusterparts.FieldError{Object: "cluster.Config", Path: a.Field, Reason: a.Detail}
	case a.Earlier != "":
		return a.Earlier
	case refusals[a.Refusal] != nil:
		return refusals[a.Refusal]
	case a.Refusal != "" || a.Detail != "":
		return fmt.Errorf("it refuses: %s", cmp.Or(a.Detail, a.Refusal))
	}

	return nil
}
