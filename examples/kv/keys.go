package main

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"iter"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/client"
)

// addConditionFlags adds the flags of a conditional write.
func addConditionFlags(f *flag.FlagSet) func() ([]raftstore.WriteOption, error) {
	absent := f.Bool("if-absent", false, "only if there is no such key")
	revision := f.Uint64("if-revision", 0, "only if the key was last set at this `revision`; 0: if it is absent")
	return func() ([]raftstore.WriteOption, error) {
		switch hasRevision := isFlagGiven(f, "if-revision"); {
		case *absent && hasRevision:
			return nil, &exitError{exitUsage, f.Name() + ": -if-absent and -if-revision exclude each other"}
		case *absent || hasRevision:
			return []raftstore.WriteOption{raftstore.IfRevision(*revision)}, nil
		}
		return nil, nil
	}
}

// addTTLFlag leaves it to the store to reject a TTL that is not positive.
func addTTLFlag(f *flag.FlagSet, usage string) func() []raftstore.WriteOption {
	ttl := f.Duration("ttl", 0, usage)
	return func() []raftstore.WriteOption {
		if !isFlagGiven(f, "ttl") {
			return nil
		}
		return []raftstore.WriteOption{raftstore.TTL(*ttl)}
	}
}

func putCommand(ctx context.Context, args []string, stdin io.Reader, stdout, stderr io.Writer) error {
	f := newCommandFlags("put", " KEY VALUE", "Sets a key, and prints the new revision. VALUE \"-\" is standard input.",
		stderr)
	var c clientFlags
	c.register(f, false)
	only := addConditionFlags(f)
	ttl := addTTLFlag(f, "let the key expire after this `time`")
	lease := f.Int64("lease", 0, "attach the key to the lease with this `ID`, whose end deletes it")
	if err := parseCommandArgs(f, args, 2, 2); err != nil {
		return err
	}

	opts, err := only()
	if err != nil {
		return err
	}
	opts = append(opts, ttl()...)
	if *lease != 0 {
		opts = append(opts, raftstore.OnLease(raftstore.LeaseID(*lease)))
	}

	value := []byte(f.Arg(1))
	if f.Arg(1) == "-" {
		value, err = io.ReadAll(stdin)
		if err != nil {
			return fmt.Errorf("reading standard input: %w", err)
		}
	}

	return c.runRequest(ctx, func(ctx context.Context, store *client.Client) error {
		revision, err := store.Put(ctx, f.Arg(0), value, opts...)
		return c.printRevision(stdout, revision, err)
	})
}

func addCommand(ctx context.Context, args []string, _ io.Reader, stdout, stderr io.Writer) error {
	f := newCommandFlags("add", " KEY", "Adds to a counter, and prints its new value. A missing key counts as 0.",
		stderr)
	var c clientFlags
	c.register(f, false)
	delta := f.Int64("by", 1, "the `number` to add, which may be negative")
	ttl := addTTLFlag(f, "if the key is new, let it expire after this `time`")
	if err := parseCommandArgs(f, args, 1, 1); err != nil {
		return err
	}

	return c.runRequest(ctx, func(ctx context.Context, store *client.Client) error {
		sum, err := store.Add(ctx, f.Arg(0), *delta, ttl()...)
		if err != nil {
			return err
		}
		return c.printResult(stdout, fields{"value": sum}, "%d\n", sum)
	})
}

func getCommand(ctx context.Context, args []string, _ io.Reader, stdout, stderr io.Writer) error {
	f := newCommandFlags("get", " KEY", "Prints a key's value, as it is.", stderr)
	var c clientFlags
	c.register(f, true)
	if err := parseCommandArgs(f, args, 1, 1); err != nil {
		return err
	}

	return c.runRequest(ctx, func(ctx context.Context, store *client.Client) error {
		kv, err := store.Get(ctx, f.Arg(0), c.readOptions()...)
		if err != nil {
			return err
		}
		return c.printResult(stdout, changeOf("put", kv), "%s", kv.Value)
	})
}

func deleteCommand(ctx context.Context, args []string, _ io.Reader, stdout, stderr io.Writer) error {
	f := newCommandFlags("del", " KEY",
		"Deletes a key, and prints the store's revision. A missing key is not an error.", stderr)
	var c clientFlags
	c.register(f, false)
	only := addConditionFlags(f)
	if err := parseCommandArgs(f, args, 1, 1); err != nil {
		return err
	}

	opts, err := only()
	if err != nil {
		return err
	}

	return c.runRequest(ctx, func(ctx context.Context, store *client.Client) error {
		revision, err := store.Delete(ctx, f.Arg(0), opts...)
		return c.printRevision(stdout, revision, err)
	})
}

func listCommand(ctx context.Context, args []string, _ io.Reader, stdout, stderr io.Writer) error {
	f := newCommandFlags("list", " [PREFIX]", "Prints all keys that begin with PREFIX, with revision and value.",
		stderr)
	var c clientFlags
	var keys raftstore.Range
	c.register(f, true)
	f.StringVar(&keys.From, "from", "", "only from this `key` on, instead of PREFIX")
	f.StringVar(&keys.To, "to", "", "only before this `key`")
	f.IntVar(&keys.Limit, "limit", 0, "maximum number of `keys`")
	f.BoolVar(&keys.Reverse, "reverse", false, "from the last to the first")
	f.BoolVar(&keys.KeysOnly, "keys-only", false, "without values")
	if err := parseCommandArgs(f, args, 0, 1); err != nil {
		return err
	}

	keys.Prefix = f.Arg(0)
	return c.runWhileProgressing(ctx, func(ctx context.Context, store *client.Client, progress progressTimer) error {
		for kv, err := range store.Range(ctx, keys, c.readOptions()...) {
			if err == nil {
				err = printChange(progress.writerTo(stdout), changeOf("put", kv), true, c.asJSON)
			}
			if err != nil {
				return err
			}
		}
		return nil
	})
}

func watchCommand(ctx context.Context, args []string, _ io.Reader, stdout, stderr io.Writer) error {
	f := newCommandFlags("watch", " [PREFIX]",
		"Prints all keys that begin with PREFIX, and then every change until it is interrupted.", stderr)
	var c clientFlags
	c.register(f, true)
	if err := parseCommandArgs(f, args, 0, 1); err != nil {
		return err
	}

	err := c.runStream(ctx, func(store *client.Client) error {
		events := store.Watch(ctx, raftstore.Range{Prefix: f.Arg(0)}, asWatchOptions(c.readOptions())...)
		return forEachChange(events, func(ch change) error { return printChange(stdout, ch, false, c.asJSON) })
	})

	if ctx.Err() != nil {
		return nil // interrupted
	}

	return err
}

func asWatchOptions(read []raftstore.ReadOption) (opts []raftstore.WatchOption) {
	for _, o := range read {
		opts = append(opts, o)
	}
	return opts
}

// forEachChange leaves out Progress, and what a later version may send.
func forEachChange(events iter.Seq2[clusterparts.Event[raftstore.KV], error], use func(change) error) error {
	names := map[clusterparts.Op]string{
		clusterparts.Put:    "put",
		clusterparts.Delete: "delete",
		clusterparts.Synced: "synced",
		clusterparts.Reset:  "reset",
	}

	for event, err := range events {
		if name, isKnown := names[event.Op]; err == nil && isKnown {
			event.Value.Key, event.Value.Mod = event.Key, event.Revision // only a put has a Value
			err = use(changeOf(name, event.Value))
		}
		if err != nil {
			return err
		}
	}

	return nil
}

func printChange(w io.Writer, ch change, list, asJSON bool) (err error) {
	switch {
	case asJSON:
		err = json.NewEncoder(w).Encode(ch)
	case list:
		_, err = fmt.Fprintf(w, "%d\t%s\t%s%s\n", ch.Revision, ch.Key, ch.valueText(), ch.expiryColumn())
	case ch.Op == "put":
		_, err = fmt.Fprintf(w, "%d\tput\t%s\t%s%s\n", ch.Revision, ch.Key, ch.valueText(), ch.expiryColumn())
	case ch.Op == "delete":
		_, err = fmt.Fprintf(w, "%d\tdelete\t%s\n", ch.Revision, ch.Key)
	case ch.Op == "synced":
		_, err = fmt.Fprintf(w, "%d\t-- that is all there is now\n", ch.Revision)
	case ch.Op == "reset":
		_, err = fmt.Fprintln(w, "-\t-- history was missed; all there is now follows")
	}

	return err
}
