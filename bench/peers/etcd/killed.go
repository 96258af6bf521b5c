package main

import (
	"context"
	"fmt"
	"net/url"
	"strings"

	"github.com/clusterparts/clusterparts/bench/contender"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/embed"
)

// single is a node in a process of its own, and a client of it.
type single struct {
	node   *embed.Etcd
	client *clientv3.Client
}

func one(_ context.Context, dir string, index int, peers, clients []string) (contender.Node, error) {
	at := func(addr string) url.URL { return url.URL{Scheme: "http", Host: addr} }
	var initial []string
	for i, p := range peers {
		initial = append(initial, fmt.Sprintf("n%d=http://%s", i, p))
	}

	cfg := embed.NewConfig()
	cfg.Name, cfg.Dir, cfg.LogLevel, cfg.LogOutputs = fmt.Sprint("n", index), dir, "panic", []string{"stderr"}
	cfg.ListenPeerUrls, cfg.AdvertisePeerUrls = []url.URL{at(peers[index])}, []url.URL{at(peers[index])}
	cfg.ListenClientUrls, cfg.AdvertiseClientUrls = []url.URL{at(clients[index])}, []url.URL{at(clients[index])}
	cfg.InitialCluster = strings.Join(initial, ",")

	node, err := embed.StartEtcd(cfg)
	if err != nil {
		return nil, err
	}

	client, err := clientv3.New(clientv3.Config{Endpoints: []string{"http://" + clients[index]}})
	if err != nil {
		node.Close()
		return nil, err
	}

	return &single{node, client}, nil
}

func (s *single) Leads() bool { return s.node.Server.Leader() == s.node.Server.MemberID() }

func (s *single) Put(ctx context.Context, key string, value []byte) error {
	_, err := s.client.Put(ctx, key, string(value))
	return err
}

func (s *single) Close() error {
	_ = s.client.Close() // the error only reports that it is closed
	s.node.Close()
	return nil
}
