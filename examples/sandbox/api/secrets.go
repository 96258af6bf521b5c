package api

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strings"

	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

// The tokens and variables of a sandbox are in a Secret. So a backup reveals them only with a server's secrets.key, and
// a rotation of the cluster's keys covers them.
const (
	secretPrefix = namespace + "/sandbox-" // and the sandbox's ID

	tokenEntry        = "token"
	visitorTokenEntry = "visitor-token"
	envEntry          = "env" // as JSON
)

// storeTx writes all rows of a sandbox, from a record that has its tokens and variables.
func (a *account) storeTx(tx *raftstore.Tx, row record) (err error) {
	hasLocation := row.Token != "" // stored: v0.4.0

	row, err = a.sealTx(tx, row)
	if err != nil {
		return fmt.Errorf("encrypting the tokens and variables: %w", err)
	}

	if hasLocation {
		at := location{Key: a.key.Name, Name: row.Name, Token: row.Token}
		if err := a.locations.PutTx(tx, row.ID, at); err != nil {
			return err
		}
	}

	return a.sandboxes.PutTx(tx, row.Name, row)
}

// sealTx writes the Secret, and returns the rest of the record.
func (s *Service) sealTx(tx *raftstore.Tx, row record) (record, error) {
	env, err := json.Marshal(row.Spec.Env)
	if err != nil {
		return record{}, err
	}

	secret := state.Secret{Data: map[string][]byte{
		tokenEntry:        []byte(row.Token),
		visitorTokenEntry: []byte(row.Spec.Visits.Token),
		envEntry:          env,
	}}

	// Whoever reads the row without its Secret must not take private ports for public ones.
	if row.Spec.Visits.Token != "" {
		row.Spec.Visits.AllPorts = false
	}
	row.Token, row.Spec.Visits.Token, row.Spec.Env = "", "", nil
	row.IsSealed = true

	return row, s.node.Secrets.PutTx(tx, secretPrefix+row.ID, secret)
}

// unsealTx returns a stored record with its tokens and variables. If the Secret is gone, as after a restore without
// secrets.key, the record has none, so that the key still reaches the files.
func (s *Service) unsealTx(tx *raftstore.Tx, row record) (record, error) {
	if !row.IsSealed {
		return row, nil
	}

	secret, err := s.node.Secrets.GetTx(tx, secretPrefix+row.ID)
	if errors.Is(err, raftstore.ErrNotFound) {
		return row, nil
	} else if err != nil {
		return record{}, fmt.Errorf("decrypting the tokens and variables: %w", err)
	}

	data := secret.Value.Data
	if err := json.Unmarshal(data[envEntry], &row.Spec.Env); err != nil {
		return record{}, fmt.Errorf("decoding the variables: %w", err)
	}

	row.Token = string(data[tokenEntry])
	if token := string(data[visitorTokenEntry]); token != "" {
		row.Spec.Visits.Token, row.Spec.Visits.AllPorts = token, true
	}

	return row, nil
}

// readRecordTx returns a record for storeTx. A sandbox that has lost its Secret gets a new token.
func (a *account) readRecordTx(tx *raftstore.Tx, name string) (record, error) {
	stored, err := a.sandboxes.GetTx(tx, name)
	if err != nil {
		return record{}, err
	}

	row, err := a.unsealTx(tx, stored.Value)
	if err != nil || row.Token != "" {
		return row, err
	}

	_, err = a.locations.GetTx(tx, row.ID)
	if errors.Is(err, raftstore.ErrNotFound) { // stored: v0.4.0, whose sandboxes have never had a token
		return row, nil
	}

	row.Token = randomName()
	return row, err
}

// readSealedTokens returns the tokens by the IDs of their sandboxes. It decrypts only those that have changed since
// an earlier result.
func (s *Service) readSealedTokens(
	ctx context.Context, earlier map[string]table.Row[string],
) (map[string]table.Row[string], error) {
	prefix := s.node.Secrets.Prefix() + secretPrefix
	tokens := make(map[string]table.Row[string], len(earlier))

	for stored, err := range s.node.Store.Range(ctx, raftstore.Range{Prefix: prefix, KeysOnly: true}) {
		if err != nil {
			return nil, err
		}

		id := strings.TrimPrefix(stored.Key, prefix)
		if earlier[id].Revision == stored.Mod {
			tokens[id] = earlier[id]
			continue
		}

		// A Secret that cannot be read must not hold up the other sandboxes. A request that names its sandbox says why.
		secret, err := s.node.Secrets.Get(ctx, secretPrefix+id, raftstore.Local())
		if err == nil {
			tokens[id] = table.Row[string]{Value: string(secret.Value.Data[tokenEntry]), Revision: secret.Revision}
		}
	}

	return tokens, nil
}
