"""Models in programs without a daemon, saved in files and replicated: see library.md.

Names of npm `scuttlebutt` that are not just the same in Python's spelling:

    history(sources), timestamp          history(clock), author.hlc
    filter                               clock.covers(source, timestamp)
    createStream, piped both ways        await replicate(model, stream), also as create_stream
    tail: false                          tail=False: ends when both ends have all updates
    readable: false, writable: false     send_only=True, receive_only=True
    event header                         on_header=callback(Header(id, name, version, meta))
    events sync, synced                  on_synced=callback, Replicated.synced
    wrapper                              framing=function, which wraps the stream
    createReadStream, createWriteStream  save(model, file), load(model, file)
    setId, createID                      Map("name", author), new_author()
    sign, verify, createId, security     signing_author(seed, trust=[id]), or your own:
                                         new_author(Signer(key, sign), Verifier(check))
    events update, change, change:KEY    f(event) or f(key, value, source), f(key, value), f(value)
    events _update, _remove              update (event.update can be stored), removed
    events old_data, unverified_data     stale, unverified
    emitter.on(event, listener)          events.listen(callback(name, payload), "name"): existing
                                         events first, then new ones, each once
    event unstream                       model.streams counts streams
    __proto__ refused                    an ordinary key; refused for npm peers

npm runs callbacks while it applies an update. A write of a callback is then sent first, and hides
the update that it answers. Here it is the next update.
"""
