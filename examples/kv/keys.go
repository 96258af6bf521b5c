package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strconv"
)

// addConditionFlags adds the flags of a conditional write.
func addConditionFlags(f *flag.FlagSet) func(url.Values) error {
	absent := f.Bool("if-absent", false, "only if there is no such key")
	revision := f.Uint64("if-revision", 0, "only if the key was last set at this `revision`; 0: if it is absent")
	return func(q url.Values) error {
		if *absent && isFlagGiven(f, "if-revision") {
			return &exitError{exitUsage, f.Name() + ": -if-absent and -if-revision exclude each other"}
		}
		if *absent {
			q.Set("if-absent", "true")
		}
		if isFlagGiven(f, "if-revision") {
			q.Set("if-revision", strconv.FormatUint(*revision, 10))
		}
		return nil
	}
}

func putCommand(ctx context.Context, args []string, stdin io.Reader, stdout, stderr io.Writer) error {
	f := newCommandFlags("put", " KEY VALUE", "Sets a key, and prints the new revision. VALUE \"-\" is standard input.", stderr)
	var c client
	c.addClientFlags(f, false)
	only := addConditionFlags(f)
	lease := f.Int64("lease", 0, "attach the key to the lease with this `ID`, whose end deletes it")
	if err := parseCommandArgs(f, args, 2, 2); err != nil {
		return err
	}
	q := url.Values{"key": {f.Arg(0)}}
	if err := only(q); err != nil {
		return err
	}
	value := []byte(f.Arg(1))
	if f.Arg(1) == "-" {
		var err error
		if value, err = io.ReadAll(stdin); err != nil {
			return fmt.Errorf("reading standard input: %w", err)
		}
	}
	if *lease != 0 {
		q.Set("lease", strconv.FormatInt(*lease, 10))
	}
	resp, err := c.sendRequest(ctx, http.MethodPut, "/kv", q, value)
	return c.printRevision(stdout, resp, err)
}

func getCommand(ctx context.Context, args []string, _ io.Reader, stdout, stderr io.Writer) error {
	f := newCommandFlags("get", " KEY", "Prints a key's value, as it is.", stderr)
	var c client
	c.addClientFlags(f, true)
	if err := parseCommandArgs(f, args, 1, 1); err != nil {
		return err
	}
	resp, err := c.sendRequest(ctx, http.MethodGet, "/kv", url.Values{"key": {f.Arg(0)}}, nil)
	var value bytes.Buffer
	if err := copyResponse(&value, resp, err); err != nil {
		return err
	}
	revision, err := strconv.ParseUint(resp.Header.Get("Revision"), 10, 64)
	if err != nil {
		return fmt.Errorf("the node's answer has no revision: %w", err)
	}
	return c.printResult(stdout, changeOf("put", f.Arg(0), value.Bytes(), revision), "%s", &value)
}

func deleteCommand(ctx context.Context, args []string, _ io.Reader, stdout, stderr io.Writer) error {
	f := newCommandFlags("del", " KEY", "Deletes a key, and prints the store's revision. A missing key is not an error.", stderr)
	var c client
	c.addClientFlags(f, false)
	only := addConditionFlags(f)
	if err := parseCommandArgs(f, args, 1, 1); err != nil {
		return err
	}
	q := url.Values{"key": {f.Arg(0)}}
	if err := only(q); err != nil {
		return err
	}
	resp, err := c.sendRequest(ctx, http.MethodDelete, "/kv", q, nil)
	return c.printRevision(stdout, resp, err)
}

func listCommand(ctx context.Context, args []string, _ io.Reader, stdout, stderr io.Writer) error {
	return streamChanges(ctx, "list", "Prints all keys that begin with PREFIX, with revision and value.", args, stdout, stderr)
}

func watchCommand(ctx context.Context, args []string, _ io.Reader, stdout, stderr io.Writer) error {
	return streamChanges(ctx, "watch", "Prints all keys that begin with PREFIX, and then every change until it is interrupted.", args, stdout, stderr)
}

func streamChanges(ctx context.Context, name, what string, args []string, stdout, stderr io.Writer) error {
	f := newCommandFlags(name, " [PREFIX]", what, stderr)
	var c client
	c.addClientFlags(f, true)
	q := url.Values{}
	if name == "list" {
		for flag, text := range map[string]string{"from": "only from this `key` on, instead of PREFIX", "to": "only before this `key`", "limit": "maximum number of `keys`"} {
			f.Func(flag, text, func(v string) error { q.Set(flag, v); return nil })
		}
		f.BoolFunc("reverse", "from the last to the first", setQuerySwitch(q, "reverse"))
		f.BoolFunc("keys-only", "without values", setQuerySwitch(q, "keys-only"))
	}
	if err := parseCommandArgs(f, args, 0, 1); err != nil {
		return err
	}
	q.Set("prefix", f.Arg(0))
	resp, err := c.sendRequest(ctx, http.MethodGet, "/"+name, q, nil)
	if ctx.Err() != nil {
		return nil // interrupted
	}
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	for dec := json.NewDecoder(resp.Body); ; {
		var ch change
		err := dec.Decode(&ch)
		switch {
		case ctx.Err() != nil, err == io.EOF && name == "list":
			return nil
		case err == io.EOF:
			return errors.New("the node ended the watch")
		case err != nil:
			return err
		case ch.Op == "error":
			return &exitError{exitFailure, ch.Value}
		}
		if err := printChange(stdout, ch, name == "list", c.asJSON); err != nil {
			return err
		}
	}
}

// setQuerySwitch returns the setter of a boolean flag. The node takes any value as true, so false is left out.
func setQuerySwitch(q url.Values, name string) func(string) error {
	return func(value string) error {
		on, err := strconv.ParseBool(value)
		if q.Del(name); on {
			q.Set(name, "true")
		}
		return err
	}
}

func printChange(w io.Writer, ch change, list, asJSON bool) (err error) {
	switch {
	case asJSON:
		err = json.NewEncoder(w).Encode(ch)
	case list:
		_, err = fmt.Fprintf(w, "%d\t%s\t%s\n", ch.Revision, ch.Key, ch.valueText())
	case ch.Op == "put":
		_, err = fmt.Fprintf(w, "%d\tput\t%s\t%s\n", ch.Revision, ch.Key, ch.valueText())
	case ch.Op == "delete":
		_, err = fmt.Fprintf(w, "%d\tdelete\t%s\n", ch.Revision, ch.Key)
	case ch.Op == "synced":
		_, err = fmt.Fprintf(w, "%d\t-- that is all there is now\n", ch.Revision)
	case ch.Op == "reset":
		_, err = fmt.Fprintln(w, "-\t-- history was missed; all there is now follows")
	}
	return err
}
