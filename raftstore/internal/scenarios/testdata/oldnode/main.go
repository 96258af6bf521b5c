// Command oldnode is built with v0.5.0, as a node or a client for TestUpgradeToTTLs. It runs one command for each line
// of its input, and prints a line with the result.
package main

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"flag"
	"fmt"
	"log"
	"os"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/client"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

type program struct {
	cfg   raftstore.Config
	node  *raftstore.Store
	store table.Store // the node, or a client
}

func main() {
	var p program
	flag.StringVar(&p.cfg.Name, "name", "", "of the node")
	flag.StringVar(&p.cfg.Dir, "dir", "", "of the node")
	flag.StringVar(&p.cfg.Listen, "listen", "", "the node's address")
	flag.IntVar(&p.cfg.BootstrapExpect, "expect", 0, "the number of founders")
	join := flag.String("join", "", "addresses of other nodes, separated by spaces")
	flag.Parse()
	p.cfg.Join = strings.Fields(*join)

	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		command, argument, _ := strings.Cut(lines.Text(), " ")
		result, err := p.run(command, argument)
		switch {
		case errors.Is(err, raftstore.ErrVersion):
			fmt.Println("ErrVersion")
		case errors.Is(err, raftstore.ErrNotFound):
			fmt.Println("ErrNotFound")
		case err != nil:
			fmt.Printf("%q\n", err)
		default:
			fmt.Println(result)
		}
	}

	if p.node != nil {
		if err := p.node.Close(); err != nil {
			log.Print(err)
		}
	}
}

func (p *program) run(command, argument string) (result string, err error) {
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()

	switch command {
	case "open":
		p.node, err = raftstore.Open(p.cfg)
		if err != nil {
			return "", err
		}
		p.store = p.node
		return p.node.Addr().String(), nil
	case "connect":
		p.store, err = client.Open(client.Config{Servers: []string{argument}})
	case "restore":
		err = p.restore(argument)
	case "transfer":
		err = p.node.TransferLeadership(ctx, argument)
	case "hash":
		hash, rev, err := p.node.Hash(ctx, 0)
		return fmt.Sprint(hash, rev), err
	case "get":
		kv, err := p.store.Get(ctx, argument)
		return fmt.Sprintf("%s, version %d", kv.Value, kv.Version), err
	case "append":
		_, err = p.store.Update(ctx, func(tx *raftstore.Tx) error {
			kv, _ := tx.Get(argument)
			tx.Put(argument, append(kv.Value, '0'))
			return nil
		})
	default:
		err = errors.ErrUnsupported
	}
	return "ok", err
}

func (p *program) restore(path string) error {
	backup, err := os.ReadFile(path)
	if err != nil {
		return err
	}

	_, err = raftstore.Restore(p.cfg, bytes.NewReader(backup))
	return err
}
