//go:build !linux

package kernelstats

import "github.com/clusterparts/clusterparts/cluster/nodestats"

func (*Reader) readShort(string) []byte { return nil }
func (*Reader) readLong(string) []byte  { return nil }

func statFilesystem(string) *nodestats.Filesystem { return nil }
