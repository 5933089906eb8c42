// Text from users, which the console must never interpret.

export const MARKUP = '<img src=x onerror=window.injected=1><script>window.injected=1</script>';
export const FOREIGN = `${MARKUP}\u202egnp.exe\u200f`;
