package main

import (
	"context"
	"flag"
	"fmt"
	"io"
	"os"
	"time"

	"github.com/clusterparts/clusterparts/internal/atomicfile"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/client"
	"github.com/clusterparts/clusterparts/raftstore/etcdapi"
)

func backupCommand(f *flag.FlagSet) func(context.Context, io.Writer, io.Writer) error {
	var cfg client.Config
	listFlag(f, &cfg.Servers, "server", "`addresses` (-listen) of any nodes, comma-separated; required")
	f.StringVar(&cfg.Cluster, "cluster", "", "`name` of the cluster, if it has one")

	path := f.String("file", "", "the `file` to write; it appears only once it is whole")
	files := addTLSFlags(f, "")
	return func(ctx context.Context, stdout, _ io.Writer) (err error) {
		if *path == "" {
			return badFlag("-file", "is required")
		}

		cfg.TLS, err = files.loadMutual(nil)
		if err != nil {
			return err
		}

		store, err := client.Open(cfg)
		if err != nil {
			return err
		}
		defer store.Close() //nolint:errcheck // always nil

		connecting, cancel := context.WithTimeout(ctx, 10*time.Second)
		defer cancel()

		if err := store.WaitReady(connecting); err != nil {
			return err
		}

		file, err := os.OpenFile(*path+".part", os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
		if err != nil {
			return fmt.Errorf("creating the backup file: %w", err)
		}

		info, err := store.Backup(ctx, file)
		if err != nil {
			atomicfile.Discard(file)
			return err
		}

		if err := atomicfile.Commit(file, *path); err != nil {
			return fmt.Errorf("saving the backup file: %w", err)
		}

		return printBackup(stdout, info)
	}
}

func restoreCommand(f *flag.FlagSet) func(context.Context, io.Writer, io.Writer) error {
	var node raftstore.Config
	addNodeFlags(f, &node)

	path := f.String("file", "", "the `file` from etcdkv backup, or from etcdctl snapshot save")
	return func(_ context.Context, stdout, _ io.Writer) error {
		file, err := os.Open(*path)
		if err != nil {
			return badFlag("-file", err.Error())
		}
		defer file.Close() //nolint:errcheck // it is only read

		var backup io.Reader = file
		stat, err := file.Stat()
		if err == nil && stat.Mode().IsRegular() { // a pipe can only have a plain backup
			backup, err = etcdapi.BackupInSnapshot(file, stat.Size())
		}
		if err != nil {
			return err
		}

		info, err := raftstore.Restore(node, backup)
		if err != nil {
			return err
		}

		return printBackup(stdout, info)
	}
}

func printBackup(w io.Writer, info raftstore.BackupInfo) error {
	_, err := fmt.Fprintf(w, "revision %d, %d keys, from %s\n", info.Revision, info.Keys, info.Node)
	return err
}
