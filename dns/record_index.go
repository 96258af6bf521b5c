package dns

import (
	"slices"

	mdns "github.com/miekg/dns"
)

// maxUnindexedRecords is the number of records of one name up to which comparing all is cheaper than an index.
const maxUnindexedRecords = 16

// recordValidator validates records as they are added to their names. It has an index for each name with many.
type recordValidator map[string]*recordIndex

// recordIndex finds the few records of a name that decide whether another conflicts with any.
type recordIndex struct {
	count       int       // of the records that it covers
	firstOfType []mdns.RR // each stands for the type and the TTL of the others
	byData      map[string][]mdns.RR
}

// rivalsOf returns enough of the others to show each conflict that rr has with them.
func (v recordValidator) rivalsOf(rr mdns.RR, others []mdns.RR) []mdns.RR {
	if len(others) <= maxUnindexedRecords {
		return others
	}

	index := v[rr.Header().Name]
	if index == nil {
		index = &recordIndex{byData: map[string][]mdns.RR{}}
		v[rr.Header().Name] = index
	}

	for _, other := range others[index.count:] {
		index.add(other)
	}
	return slices.Concat(index.firstOfType, index.byData[foldedData(rr)])
}

func (x *recordIndex) add(rr mdns.RR) {
	x.count++
	if !hasRecordType(x.firstOfType, rr.Header().Rrtype) {
		x.firstOfType = append(x.firstOfType, rr)
	}

	data := foldedData(rr)
	x.byData[data] = append(x.byData[data], rr)
}

// foldedData returns the data of a valid record in wire format and lower case, which is the same for duplicates.
func foldedData(rr mdns.RR) string {
	const messageHeader, typeToLength = 12, 10

	message, _ := packRecord(rr)
	_, nameEnd, _ := mdns.UnpackDomainName(message, messageHeader)
	data := message[min(nameEnd+typeToLength, len(message)):]
	for i, c := range data {
		if 'A' <= c && c <= 'Z' {
			data[i] += 'a' - 'A'
		}
	}

	return string(data)
}

// packRecord returns a message that has only the record.
func packRecord(rr mdns.RR) ([]byte, error) { return (&mdns.Msg{Answer: []mdns.RR{rr}}).Pack() }
