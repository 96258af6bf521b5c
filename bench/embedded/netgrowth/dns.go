package main

import (
	"bytes"
	"fmt"

	"github.com/clusterparts/clusterparts/dns"
)

func loadOneName(records int) func(int) {
	var file []byte
	for i := range records {
		file = fmt.Appendf(file, "web 60 IN A %v\n", addrOf(i))
	}

	return func(int) {
		zone, err := dns.NewZone(dns.ZoneConfig{Origin: "corp.test."})
		check(err)
		check(zone.Load(bytes.NewReader(file)))
	}
}
