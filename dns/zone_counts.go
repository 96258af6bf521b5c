package dns

// countTable is a *hashTable[int] that importers cannot reach, and so do not compile again. An interface would make the
// keys of queries escape to the heap.
type countTable struct{ table any }

func newCountTable() countTable { return countTable{newHashTable[int]()} }

func countsOf(t countTable) *hashTable[int] { return t.table.(*hashTable[int]) }

func (t countTable) Get(key []byte) *int            { return countsOf(t).Get(key) }
func (t countTable) Set(key string, n int)          { countsOf(t).Set(key, n) }
func (t countTable) Delete(key string)              { countsOf(t).Delete(key) }
func (t countTable) All(f func(key string, n *int)) { countsOf(t).All(f) }
func (t countTable) Len() int                       { return countsOf(t).Len() }
