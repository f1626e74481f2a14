// A stand-in for the npm package undici. The suite needs it only to see 1xx responses. Node.js contains the same
// library, but programs can import only its fetch.
await fetch('data:,') // loads the library
const agent = globalThis[Symbol.for('undici.globalDispatcher.1')]

export class Agent {
  // compose returns an agent whose interceptor sees the start of each response.
  compose (interceptor) {
    return {
      dispatch (options, handler) {
        let observer
        interceptor((_, h) => { observer = h })(options, {})
        const observed = Object.create(handler)
        observed.onHeaders = function (status, fields, ...rest) {
          observer.onResponseStart(null, status, toObject(fields))
          return handler.onHeaders.call(this, status, fields, ...rest)
        }
        return agent.dispatch(options, observed)
      }
    }
  }
}

// toObject converts a list of names and values.
function toObject (fields) {
  const headers = {}
  for (let i = 0; i < fields.length; i += 2) headers[String(fields[i]).toLowerCase()] = String(fields[i + 1])
  return headers
}
