package main

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"strconv"
	"strings"

	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/client"
)

// clauses is a transaction in its command-line form, which the HTTP protocol has too.
type clauses struct {
	If   []string `json:"if,omitempty"`
	Then []string `json:"then,omitempty"`
	Else []string `json:"else,omitempty"`
}

// txnResponse is what a transaction did.
type txnResponse struct {
	Succeeded bool     `json:"succeeded"`
	Revision  uint64   `json:"revision"`
	KVs       []change `json:"kvs,omitempty"` // what its gets read, in their order
}

// repeatedFlag is a flag that can be given several times.
type repeatedFlag []string

func (m *repeatedFlag) String() string     { return strings.Join(*m, "; ") }
func (m *repeatedFlag) Set(s string) error { *m = append(*m, s); return nil }

func txnCommand(ctx context.Context, args []string, _ io.Reader, stdout, stderr io.Writer) error {
	f := newCommandFlags("txn", "", `Runs a conditional transaction atomically. Each flag can be given several times.
Prints the branch taken ("then" or "else"), the store's revision, and the results of the gets.

  -if    KEY exists | KEY absent | KEY = VALUE | KEY != VALUE | KEY version N | KEY revision N
  -then, -else   put KEY VALUE | del KEY | get KEY`, stderr)

	var c clientFlags
	var t clauses
	c.register(f, false)
	f.Var((*repeatedFlag)(&t.If), "if", "a `condition`; all must hold")
	f.Var((*repeatedFlag)(&t.Then), "then", "an `operation` to run if all conditions hold")
	f.Var((*repeatedFlag)(&t.Else), "else", "an `operation` to run otherwise")
	if err := parseCommandArgs(f, args, 0, 0); err != nil {
		return err
	}

	txn, err := t.parseTxn()
	if err != nil {
		return &exitError{exitUsage, "txn: " + err.Error()}
	}

	return c.runRequest(ctx, func(ctx context.Context, store *client.Client) error {
		result, err := store.Txn(ctx, txn)
		if err != nil {
			return err
		}
		return c.printTxn(stdout, newTxnResponse(result))
	})
}

func newTxnResponse(result raftstore.TxnResult) txnResponse {
	out := txnResponse{Succeeded: result.Succeeded, Revision: result.Revision}
	for _, r := range result.Results {
		for _, kv := range r.KVs {
			out.KVs = append(out.KVs, changeOf("put", kv))
		}
	}
	return out
}

func (o output) printTxn(stdout io.Writer, out txnResponse) error {
	if o.asJSON {
		return json.NewEncoder(stdout).Encode(out)
	}

	did := "else"
	if out.Succeeded {
		did = "then"
	}

	fmt.Fprintf(stdout, "%s\t%d\n", did, out.Revision)
	for _, kv := range out.KVs {
		if err := printChange(stdout, kv, true, false); err != nil {
			return err
		}
	}

	return nil
}

// parseTxn parses the clauses.
func (c clauses) parseTxn() (t raftstore.Txn, err error) {
	for _, s := range c.If {
		cond, err := parseCondition(s)
		if err != nil {
			return t, err
		}
		t.If = append(t.If, cond)
	}

	for _, branch := range []struct {
		from []string
		to   *[]raftstore.Op
	}{{c.Then, &t.Then}, {c.Else, &t.Else}} {
		for _, s := range branch.from {
			op, err := parseOperation(s)
			if err != nil {
				return t, err
			}
			*branch.to = append(*branch.to, op)
		}
	}

	return t, nil
}

func parseCondition(s string) (raftstore.Cond, error) {
	key, rest, _ := strings.Cut(s, " ")
	how, value, has := strings.Cut(rest, " ")
	switch n, err := strconv.ParseUint(value, 10, 64); {
	case how == "exists" && !has:
		return raftstore.Exists(key), nil
	case how == "absent" && !has:
		return raftstore.Absent(key), nil
	case how == "=" && has:
		return raftstore.Cond{Key: key, Field: raftstore.Value, Bytes: []byte(value)}, nil
	case how == "!=" && has:
		return raftstore.Cond{Key: key, Field: raftstore.Value, Is: raftstore.NotEqual, Bytes: []byte(value)}, nil
	case how == "version" && err == nil:
		return raftstore.Cond{Key: key, Field: raftstore.Version, Number: n}, nil
	case how == "revision" && err == nil:
		return raftstore.Cond{Key: key, Field: raftstore.Mod, Number: n}, nil
	}

	return raftstore.Cond{}, fmt.Errorf("%q is not a condition; see kv txn -h", s)
}

func parseOperation(s string) (raftstore.Op, error) {
	what, rest, _ := strings.Cut(s, " ")
	key, value, has := strings.Cut(rest, " ")
	switch {
	case what == "put" && has:
		return raftstore.Op{Kind: raftstore.PutKey, Key: key, Value: []byte(value)}, nil
	case what == "del" && key != "" && !has:
		return raftstore.Op{Kind: raftstore.DeleteKey, Key: key}, nil
	case what == "get" && key != "" && !has:
		return raftstore.Op{Kind: raftstore.GetKey, Key: key}, nil
	}

	return raftstore.Op{}, fmt.Errorf("%q is not an operation; see kv txn -h", s)
}
