package workload

import "bytes"

// decodeTakenPod returns nil unless row is a taken pod as this version of the program writes it. The pods that are
// taken from a set one after the other mostly differ only in their names, owners, expiries and statuses.
func (d *podDecoder) decodeTakenPod(row []byte) *Pod {
	head, status := cutTakenStatus(row)
	if status == nil {
		return nil
	}

	c := jsonCursor{rest: head}
	namespace := c.readString(`{"namespace":`)
	name := c.readString(`,"name":`)
	owner := c.readString(`,"owner":`)
	if c.failed || namespace == "" || name == "" {
		return nil
	}

	members, tail := c.rest, jsonCursor{}
	if at := bytes.LastIndex(members, []byte(`,"expires":`)); at >= 0 {
		members, tail.rest = members[:at], members[at:]
	}

	expires := tail.readTime(`,"expires":`)
	isProtected := tail.skipText(`,"protected":true`)
	isSaved := tail.skipText(`,"saveAtExpiry":true`)
	if tail.failed || len(tail.rest) > 0 || !bytes.HasPrefix(members, []byte(`,"`)) {
		return nil
	}

	like := d.findBareTemplate(namespace, members)
	if like == nil || like.Owner != "" || !like.Expires.IsZero() {
		return nil
	}

	p := *like
	p.Namespace, p.Name, p.Owner, p.Status = namespace, name, owner, *status
	p.Expires, p.Protected, p.SaveAtExpiry = expires, p.Protected || isProtected, p.SaveAtExpiry || isSaved
	return &p
}

const takenMember = `"taken":{`

// cutTakenStatus decodes the status that ends the row of a taken pod, and returns what precedes it. It returns nil for
// any other row, and for one whose members are in another order.
func cutTakenStatus(row []byte) (head []byte, _ *PodStatus) {
	const name = `,"status":{`
	at := bytes.LastIndex(row, []byte(name+`"created":`))
	if at < 0 || !bytes.Contains(row[at:], []byte(takenMember)) {
		return nil, nil
	}

	c := jsonCursor{rest: row[at+len(name):]}
	s := c.readUsualStatus()
	if c.failed {
		return nil, nil
	}

	rest := c.rest
	taken := Taken{
		Set:  c.readString(`,"taken":{"set":`),
		ID:   c.readString(`,"id":`),
		Time: c.readTime(`,"time":`),
	}

	if !c.failed && taken.Set != "" && string(c.rest) == "}}}" {
		s.Taken = &taken
	} else if !decodeRestOfStatus(rest, &s) || s.Taken == nil {
		return nil, nil
	}

	return row[:at], &s
}
