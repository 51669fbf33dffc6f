export default function Home() {
  return <p>Edit src/app/page.tsx to change this page.</p>;
}
