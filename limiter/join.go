package limiter

// The methods in this file let package quota check the rates of a request in the script for its quotas, so that the
// request makes one round trip. That package then does what [Limiter.send] and [Limiter.askRedis] do for a call of
// their own: it sends the call, waits for the reply, and reports the result to the circuit breaker.
//
// It must call [Pending.Complete] once, whether or not the call was sent. If it stops waiting before that, it must call
// [Pending.GiveUp]. The two must not overlap, and [Pending.Finish] comes after the first of them.

// CanJoin reports whether the check needs a call that can be a part of another script. With shards it cannot, because a
// script may only have the keys of one hash slot.
func (p Pending) CanJoin() bool { return p.query.state.Load() == waiting && !p.limiter.hasShards() }

// Buckets returns how many buckets the call has.
func (p Pending) Buckets() int { return p.query.calledItems() }

// Values returns how many values the script returns for these buckets.
func (p Pending) Values() int { return valuesPerItem * p.Buckets() }

// AppendKeys appends the keys of the call to a command. They must be its first keys.
func (p Pending) AppendKeys(command []any) []any { return appendKeys(command, p.query.items) }

// AppendArgs appends the arguments of the call to a command that is about to be sent. They must be its first arguments.
func (p Pending) AppendArgs(command []any) []any { return p.limiter.appendArgs(command, p.query.items) }

// Complete processes the result of the call. sent is when it was sent, on the clock of the circuit breaker. Unless err
// is set, values are the time and the [Pending.Values] that follow it.
//
// It decides the request, unless [Pending.GiveUp] has done so.
func (p Pending) Complete(sent int64, values []int64, err error) {
	answer := reply{sent: instant(sent)}
	answer.add(p.Buckets(), values, err)

	if wasNeeded := p.limiter.store.complete(p.query, answer, p.limiter.view()); wasNeeded {
		<-p.query.replied // the request waits for the other package's signal
	}
}

// Veto keeps a local decision from admitting the request, because a quota rejects it. Call it before [Pending.GiveUp],
// or before [Pending.Complete] with an error.
func (p Pending) Veto() { p.query.isVetoed = true }

// GiveUp decides the request locally, because the reply is late.
func (p Pending) GiveUp() { p.limiter.store.giveUp(p.query, p.limiter.view()) }

// Rejects reports whether a rate has too few tokens for the request, which must be decided. If only a quota has too
// few, the result is false although [Decision.Allowed] is false too.
func (p Pending) Rejects() bool {
	for i := range p.query.items {
		if it := &p.query.items[i]; p.query.rejects(it) && it.limit.IsEnforced() {
			return true
		}
	}
	return false
}
