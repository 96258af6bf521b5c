package raftstore

import "time"

// Field is the property of a key that a [Cond] compares.
type Field uint8

// The fields of a key. An absent key has 0 in each, and no value.
const (
	Mod     Field = iota // revision of the last put
	Create               // revision of the put that created the key
	Version              // number of puts; 0: the key is absent
	OfLease              // its lease
	Value                // its value; an absent key never matches
)

// Compare is how a [Cond] compares.
type Compare uint8

// The comparisons.
const (
	Equal Compare = iota
	NotEqual
	Less
	Greater
)

// Cond is a condition on a key, or on every key of a range; an empty range counts as one absent key. An absent key has
// 0 in each field, so Cond{Key: k} holds if k does not exist.
type Cond struct {
	Key    string
	Range  *Range // instead of Key; without Limit
	Field  Field
	Is     Compare
	Number uint64 // to compare with: a revision, a count or a lease
	Bytes  []byte // to compare with, for Value

	// IsFence says that the condition never holds again once it has failed. Its [ConflictError] matches ErrLost too.
	IsFence bool `json:",omitzero"`

	unchanged bool // instead of Field: no write since revision Number; used only by Update
}

// Exists holds if the key exists.
func Exists(key string) Cond { return Cond{Key: key, Field: Version, Is: Greater} }

// Absent holds if the key does not exist.
func Absent(key string) Cond { return Cond{Key: key} }

// Kind is what an [Op] does.
type Kind uint8

// The kinds of operations.
const (
	GetKey    Kind = 1 + iota // Key, or Range
	PutKey                    // Key, Value, and Lease or TTL
	DeleteKey                 // Key, or Range
	Nested                    // Txn
	AddKey                    // Key, Delta, and Lease or TTL; see [Store.Add]
)

// Op is one operation of a [Txn].
type Op struct {
	Kind      Kind
	Key       string
	Range     *Range // instead of Key, for GetKey and (without Limit) DeleteKey
	Query     *Query // GetKey: instead of Key and Range
	Value     []byte
	Lease     LeaseID // PutKey: attach to this lease
	Prev      bool    // PutKey, DeleteKey: return the previous keys and values
	Keep      bool    // PutKey: keep the key's value; the key must exist
	KeepLease bool    // PutKey: keep the key's lease, which no condition implies; the key must exist
	// At is the revision at which GetKey reads. The value 0 reads the current state, including the transaction's
	// earlier writes.
	At  Revision
	Txn *Txn // Nested

	Delta   int64         // AddKey
	TTL     time.Duration // PutKey, AddKey: see [TTL]; 0 for none
	KeepTTL bool          // PutKey: see [KeepTTL]; the default with Keep, KeepLease, or a condition on the key
	NoTTL   bool          // PutKey: see [NoTTL]

	detaches bool // a put of a Tx does not keep the key's lease, even if it depends on the key
}

// Txn is an atomic transaction: Then runs if all conditions hold, and Else otherwise. All conditions, including nested
// ones, are evaluated on the state before the transaction, while reads see its earlier writes. A key can be written
// only once. All writes get the same revision.
type Txn struct {
	If   []Cond
	Then []Op
	Else []Op
}

// TxnResult is the result of a [Txn].
type TxnResult struct {
	Succeeded bool     // all conditions held
	Revision  Revision // of the store afterwards
	Results   []OpResult
}

// OpResult is the result of one operation of a transaction.
type OpResult struct {
	KVs   []KV       // GetKey: the keys read; AddKey: the new counter; with Op.Prev: the previous keys and values
	Count int        // GetKey: all keys in the range, before filters and limit; DeleteKey: keys deleted
	More  bool       // GetKey: the limit truncated the result
	Txn   *TxnResult // Nested
}
