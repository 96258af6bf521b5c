//go:build !linux

package exposition

func (*Text) addProcessUse() {}

// CountDescriptors needs Linux.
func CountDescriptors(string, int64) (count int64, isKnown bool) { return 0, false }
