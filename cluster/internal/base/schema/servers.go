package schema

import (
	"encoding/json"
	"fmt"
	"iter"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts/raftstore"
)

// Server is a value under Servers, which a server with tokens or TLS writes at the start of each session. It is no part
// of its row, since a node of an earlier version drops the fields that it does not know whenever it changes one.
type Server struct {
	// ID and Session are those of the row. They differ from it once an earlier version has run under that name.
	ID      string `json:"id"`
	Session uint64 `json:"session"`

	TLS       bool   `json:"tls,omitempty"` // it has Config.TLS
	SecretKey string `json:"secretKey,omitempty"`
}

// PutTx stores the value.
func (s Server) PutTx(tx *raftstore.Tx, name string) {
	data, _ := json.Marshal(s) // plain fields
	tx.Put(Servers+name, data)
}

// ServerState is a Server with the state in its row.
type ServerState struct {
	Server
	Name, State      string
	LacksCredentials bool // its last session has written no Server, so that is older, or zero
	Registered       raftstore.Revision
}

// ServerRowsTx yields the servers' rows under Nodes. It does not read those of workers, which are many and would keep
// making the transaction conflict.
func ServerRowsTx(tx *raftstore.Tx) iter.Seq[raftstore.KV] {
	if _, err := tx.Get(HasWorkers); err != nil {
		return tx.Range(raftstore.Range{Prefix: Nodes})
	}

	var rows []raftstore.KV
	for kv := range tx.Range(raftstore.Range{Prefix: Servers}) {
		if row, err := tx.Get(Nodes + strings.TrimPrefix(kv.Key, Servers)); err == nil {
			rows = append(rows, row)
		}
	}

	return slices.Values(rows)
}

// ReadServersTx returns those that have joined. One that has only ever run an earlier version, and has come after the
// first worker, is found only if it is among the peers.
func ReadServersTx(tx *raftstore.Tx, peers ...raftstore.Peer) (all []ServerState) {
	rows := slices.Collect(ServerRowsTx(tx))
	for _, p := range peers {
		if !slices.ContainsFunc(rows, func(kv raftstore.KV) bool { return kv.Key == Nodes+p.Name }) {
			kv, _ := tx.Get(Nodes + p.Name)
			rows = append(rows, kv)
		}
	}

	for _, kv := range rows {
		var row struct {
			Status struct {
				State, ID string
				Session   uint64
				Worker    bool
			}
		}
		if json.Unmarshal(kv.Value, &row) != nil || row.Status.State == "" || row.Status.Worker {
			continue
		}

		s := ServerState{Name: strings.TrimPrefix(kv.Key, Nodes), State: row.Status.State}
		own, _ := tx.Get(Servers + s.Name)
		if json.Unmarshal(own.Value, &s.Server) == nil && s.ID == row.Status.ID && s.Session == row.Status.Session {
			s.Registered = own.Mod
		} else {
			s.LacksCredentials = true
		}

		all = append(all, s)
	}

	return all
}

// UseTLS reports whether the servers have Config.TLS. The last to join counts: those that were down when that changed
// say otherwise.
func UseTLS(servers []ServerState) bool {
	var last ServerState
	for _, s := range servers {
		if s.Registered > last.Registered {
			last = s
		}
	}
	return last.TLS
}

// UnfitServerError is the name of a server that keeps the cluster from taking workers.
type UnfitServerError string

func (e UnfitServerError) Error() string {
	return fmt.Sprintf("cluster: the server %.63s has last run a version without workers, or without credentials; upgrade it, or forget it", string(e))
}

func (UnfitServerError) Unwrap() error { return raftstore.ErrVersion }

// CheckCredentials returns an [UnfitServerError] for a server without credentials, which could not serve workers, or
// nil.
func CheckCredentials(servers []ServerState) error {
	for _, s := range servers {
		if s.LacksCredentials && s.State != "Lost" {
			return UnfitServerError(s.Name)
		}
	}
	return nil
}
