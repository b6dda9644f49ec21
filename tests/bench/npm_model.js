// A Model of npm scuttlebutt, for bad_line.py. It answers each line of input with its number of keys.
//
//   node npm_model.js HOST [FILE]
//
// With FILE, it listens at HOST and has the keys of that file. Without, it dials HOST.
'use strict'
const fs = require('fs')
const net = require('net')
const readline = require('readline')
const Model = require('scuttlebutt/model')

const PORT = 7000
const REDIAL_MS = 100
const [host, file] = process.argv.slice(2)
const model = new Model()

function replicate (socket) {
  const stream = model.createStream()
  stream.on('error', () => socket.destroy())
  socket.on('error', () => {}) // 'close' follows
  socket.on('close', () => stream.destroy())
  socket.pipe(stream).pipe(socket)
}

function dial () {
  replicate(net.connect(PORT, host).on('close', () => setTimeout(dial, REDIAL_MS)))
}

let keys = 0
model.on('update', () => keys++) // each key is written once

if (file) {
  // As objects, since JSON within a string would grow by its escapes.
  for (const [key, text] of Object.entries(JSON.parse(fs.readFileSync(file)))) {
    model.set(key, JSON.parse(text))
  }
  net.createServer(replicate).listen(PORT, host)
} else {
  dial()
}
readline.createInterface({ input: process.stdin }).on('line', () => console.log(keys))
