// With `node --import loader.mjs`, programs that import undici get the stand-in.
import { register } from 'node:module'

const hooks = `export const resolve = (name, context, next) =>
  name === 'undici' ? { url: '${new URL('undici.mjs', import.meta.url)}', shortCircuit: true } : next(name, context)`
register('data:text/javascript,' + encodeURIComponent(hooks))
